"""The plugin without Docker and without a kernel: a daemon that only keeps addresses, and its calls."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest
from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakeVeths

from tulle.core.containers import Containers
from tulle.core.dns.schema import DnsService, NameRequest
from tulle.errors import UserError
from tulle.host.containers import docker_routes
from tulle.host.containers.docker_routes import Sandbox
from tulle.host.containers.veth import Wiring
from tulle.host.firewall.default_gateway import Routed
from tulle.host.netlink.requests import NEWROUTE
from tulle.host.state.store import Record
from tulle.networks.endpoints import Container, Endpoint, Endpoints
from tulle.networks.network import Network
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.driver_server import calls
from tulle.runtimes.docker.plugin.network_driver import Driver, InterfaceOptions
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords
from tulle.runtimes.docker.plugin.networks.network_sync import SharedOnly
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

WHOLE = IPv4Network("10.32.0.0/12")
DEFAULT = IPv4Network("10.32.0.0/16")
RESOLVER = IPv4Address("169.254.53.53")


@dataclass
class Addresses:
    """As much of a daemon as the IPAM driver needs; ``elsewhere`` is in use on other hosts."""

    default_subnet: IPv4Network | None = DEFAULT
    dns: DnsService | None = None
    elsewhere: set[IPv4Address] = field(default_factory=set)
    holders: dict[str, list[IPv4Interface]] = field(default_factory=dict)
    names_removed: list[NameRequest] = field(default_factory=list)

    async def allocate(self, ident: str, subnet: IPv4Network) -> IPv4Interface:
        taken = self.elsewhere | {one.ip for held in self.holders.values() for one in held}
        free = next(address for address in subnet.hosts() if address not in taken)
        return self._give(ident, IPv4Interface((free, subnet.prefixlen)))

    async def claim(self, ident: str, interface: IPv4Interface) -> None:
        taken = self.elsewhere | {one.ip for held in self.holders.values() for one in held}
        if interface.ip in taken:
            raise UserError(f"{interface.ip} is in use", 409)
        self._give(ident, interface)

    def adopt(self, network: Network, ident: str, interface: IPv4Interface, veth: str) -> None:
        self._give(ident, interface)

    def release(self, ident: str, address: IPv4Address | None) -> list[IPv4Interface]:
        return self.holders.pop(ident, [])

    def holder(self, address: IPv4Address) -> str | None:
        found = (ident for ident, held in self.holders.items() if address in [one.ip for one in held])
        return next(found, None)

    def held_by(self, ident: str) -> list[IPv4Interface]:
        return self.holders.get(ident, [])

    def held(self) -> dict[str, list[IPv4Interface]]:
        return self.holders

    def last_holder(self, address: IPv4Address, zone: str) -> None:
        """Without DNS, nobody knows."""

    async def remove(self, request: NameRequest) -> int:
        self.names_removed.append(request)
        return 1

    def container_gone(self, container: str) -> None:
        self.names_removed.append(NameRequest(container, None))

    def _give(self, ident: str, interface: IPv4Interface) -> IPv4Interface:
        self.holders.setdefault(ident, []).append(interface)
        return interface

    @property
    def addresses(self) -> set[str]:
        return {str(one.ip) for held in self.holders.values() for one in held}


class Records:
    """A store that remembers, for a second life."""

    def __init__(self) -> None:
        self.kept: dict[str, Any] = {}
        self.on_disk: dict[str, Any] = {}
        """What would survive a crash."""

    async def saved(self) -> None:
        self.on_disk = dict(self.kept)

    def save_soon(self, changes: Any) -> None:
        for change in changes:
            if change.value is None:
                self.kept.pop(change.key, None)
            else:
                self.kept[change.key] = Record(change.kind, change.key, change.value)


class MovedInterfaces:
    """Records the containers that were ``prepared`` for their start."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self.prepared: list[Container] = []

    async def resume(self, endpoint: Endpoint) -> None:
        """The fake's interfaces are always complete."""

    async def assign(self, veth: str, container: Container) -> None:
        if (endpoint := self._endpoints.at(veth)) is not None:
            self._endpoints.put(replace(endpoint, container=container))

    async def prepare_start(self, veth: str) -> None:
        if (endpoint := self._endpoints.at(veth)) is not None:
            self.prepared.append(endpoint.container)


class Veths(FakeVeths):
    """The kernel's side: which endpoints have a pair, and which are in a container (``taken``)."""

    def __init__(self) -> None:
        super().__init__()
        self.up_to_date = True
        self.mtus: dict[str, int | None] = {}
        self.removed: list[str] = []
        self.routes_added: list[str] = []
        self.taken: set[str] = set()
        self.moved_interfaces = MovedInterfaces(self.endpoints)

    async def connect(
        self,
        container: Container,
        addresses: Sequence[IPv4Interface],
        wiring: Wiring,
        known: Endpoint | None = None,
    ) -> Endpoint:
        self.mtus[wiring.veth] = wiring.mtu
        return await super().connect(container, addresses, wiring, known)

    async def remove(self, endpoint: Endpoint) -> None:
        self.removed.append(endpoint.veth)
        await super().remove(endpoint)

    async def send_inside(self, endpoint: Endpoint, request: Callable[[int], Any]) -> None:
        if request(1).kind == NEWROUTE:
            self.routes_added.append(endpoint.veth)

    async def in_containers(self) -> set[str]:
        return {veth for veth in self.taken if self.endpoints.at(veth)}

    async def finish(self) -> None:
        pass


class Docker:
    """What Docker would call; ``scope`` is the driver's."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.daemon = Addresses()
        self.records = Records()
        self.veths = Veths()
        self.default_routes: set[str] = set()
        """Sandboxes that have one."""
        monkeypatch.setattr(docker_routes, "look", self.look)
        self.routed = Routed()
        self.no_firewall = False
        self.begin()

    def begin(self, scope: str = "local") -> None:
        """A first or another life of the plugin."""
        self.networks = NetworkRecords(self.records, self.records.kept.values(), self.daemon.default_subnet)
        services = SimpleNamespace(
            addresses=self.daemon,
            names=self.daemon,
            networks=SimpleNamespace(addresses=self.daemon, zone=lambda _network: ""),
            veths=self.veths,
        )
        self.ipam = Ipam(cast(Any, services), WHOLE)
        wire = InterfaceOptions("tulle", "tulle", 1376, RESOLVER)
        parts = FakeAddresses(), FakeNames(), FakeFiles(), self.veths, Mock(**SHARED_ONLY)
        self.driver = Driver(
            self.networks,
            self.ipam,
            wire,
            Containers(*cast(Any, parts)),
            SharedOnly(self.ipam, scope),
            cast(Any, self),
        )
        self.table = calls(self.driver)

    def at(self, endpoint: str) -> Endpoint:
        """The endpoint with this id."""
        found = self.veths.endpoints.at(veth_of(endpoint))
        assert found is not None
        return found

    async def look(self, sandbox: str) -> Sandbox:
        """What the driver sees in a container."""
        return Sandbox(
            f"namespace of {sandbox}", frozenset(["172.17.0.1"] if sandbox in self.default_routes else [])
        )

    def add_source(self, source: Callable[[], Routed]) -> None:
        """See ``RoutedNetworks``."""
        self._source = source

    async def reconcile(self) -> None:
        """As the firewall would do it."""
        if self.no_firewall:
            raise UserError("there is no nft")
        self.routed = self._source()

    async def call(self, name: str, **body: object) -> dict[str, Any]:
        """One call; raises UserError where Docker would get an error."""
        kind, handler = self.table[name]
        return await handler(plugin_messages.decode(msgspec.json.encode(body), kind))

    async def network(self, ident: str, subnet: str = "", gateway: str | None = None, **options: Any) -> str:
        """``network create`` with our IPAM driver, as Docker goes about it: the pool's id."""
        pool = await self.call("IpamDriver.RequestPool", AddressSpace="TulleLocal", Pool=subnet)
        taken = pool["Data"]["com.docker.network.gateway"]
        if gateway is not None:
            kind = {"RequestAddressType": "com.docker.network.gateway"}
            answer = await self.call(
                "IpamDriver.RequestAddress", PoolID=pool["PoolID"], Address=gateway, Options=kind
            )
            taken = answer["Address"]
        data = [{"AddressSpace": "TulleLocal", "Pool": pool["Pool"], "Gateway": taken}]
        await self.call("NetworkDriver.CreateNetwork", NetworkID=ident, Options=options, IPv4Data=data)
        return str(pool["PoolID"])

    async def endpoint(
        self, network: str, ident: str, address: str, sandbox: str = "", **options: Any
    ) -> dict[str, Any]:
        """An endpoint with that address; joined if a sandbox is given: the answer to the join."""
        given = {"Address": address, "MacAddress": ""}
        await self.call("NetworkDriver.CreateEndpoint", NetworkID=network, EndpointID=ident, Interface=given)
        if not sandbox:
            return {}
        words = {"NetworkID": network, "EndpointID": ident, "SandboxKey": sandbox}
        return await self.call("NetworkDriver.Join", **words, Options=options)


@pytest.fixture
def docker(monkeypatch: pytest.MonkeyPatch) -> Docker:
    return Docker(monkeypatch)


Refused = Callable[[str], Any]


@pytest.fixture
def refused() -> Refused:
    """``with refused("text"):`` - an error that says so."""
    return lambda text: pytest.raises(UserError, match=text)
