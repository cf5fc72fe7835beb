"""The HTTP routes of ``tulle port ls``, ``tulle port add`` and ``tulle port rm``."""

from collections.abc import Callable, Sequence
from ipaddress import IPv4Network, IPv6Network

import msgspec
from aiohttp import web

from tulle.api.responses import as_json, done, read_body, switch
from tulle.api.validation import parse_port
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.features.published_ports.reports import PortReports
from tulle.features.published_ports.settings import PortSettings
from tulle.networks.network import SHARED
from tulle.resources.port_claims import setting_for
from tulle.resources.port_forms import Port, check_range, parse_listen_address
from tulle.resources.unapplied import Unapplied


class PublishBody(msgspec.Struct, forbid_unknown_fields=True):
    """POST /published-ports."""

    port: int
    name: str  # the DNS name of the backends
    target: int = 0  # the backends' port; 0: the same as ``port``
    protocol: str = "tcp"
    network: str = ""
    size: int = 1  # the number of ports in a range
    address: str = ""  # the host's address to listen on; "": all
    affinity: bool = False


class PublishedPortRoutes:
    """``settings`` changes the ports of all hosts, and ``listing`` describes their state on this host.

    ``unapplied`` returns the requests for ports that have no effect; by default there are none.
    """

    def __init__(
        self,
        settings: PortSettings,
        listing: PortReports,
        networks: IsolatedNetworks,
        unapplied: Callable[[], Sequence[Unapplied]] = tuple,
        subnets: Sequence[IPv4Network | IPv6Network] = (),
    ) -> None:
        self._unapplied = unapplied
        self._subnets = [str(subnet) for subnet in subnets]
        """This host's ``--published-addresses``."""
        self._settings, self._listing = settings, listing
        self._networks = networks

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/published-ports", self.list),
            web.post("/published-ports", self.publish),
            web.delete("/published-ports/{protocol}/{port}", self.withdraw),
        ]

    async def list(self, request: web.Request) -> web.Response:
        await self._listing.find_firewalls()  # ``reports`` lists the firewalls that each port bypasses
        subnets = {"subnets": self._subnets} if await switch(request, "subnets") else {}
        return as_json({"ports": self._listing.reports(), "unapplied": self._unapplied(), **subnets})

    async def publish(self, request: web.Request) -> web.Response:
        body = await read_body(request, PublishBody)
        network = self._networks.get(body.network) if body.network else SHARED
        network_name = network.name if network.isolated else ""
        check_range(body.port, body.target or body.port, body.size)
        address = body.address and parse_listen_address(body.address)
        port = Port(body.protocol, body.port, body.size, address, body.affinity)
        setting = setting_for(port, body.name.lower(), body.target or body.port, network_name)
        modified = not self._settings.is_published(setting)
        problem = await self._settings.add(setting)  # why this host's options keep the port closed, or ""
        return as_json({"problem": problem, "modified": modified})

    async def withdraw(self, request: web.Request) -> web.Response:
        first, dash, last = request.match_info["port"].partition("-")
        number, address = parse_port(first), request.query.get("address", "")
        size = parse_port(last) - number + 1 if dash else 1
        check_range(number, number, size)
        port = Port(request.match_info["protocol"], number, size, address and parse_listen_address(address))
        await self._settings.withdraw(port)
        return done()
