"""Adds and removes VPN clients: ``tulle client``.

A VPN client is a cluster setting. The host that adds the client signs the setting, and allocates the client's
address in IPAM. When that host is no longer a member, the client loses access and is removed.

A client connects to one of its VPN endpoints. The API calls these hosts ``gateways``, and this module also
*servers*. ``vpn_servers`` chooses them, and ``vpn_presence`` configures WireGuard on them.

A client's ``key`` is its public WireGuard key, from which its ``holder`` in IPAM is derived. ``added_by`` is
a host key, and ``members.view.present`` has the host keys of the current members.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Sequence
from ipaddress import IPv4Interface

import msgspec

from tulle.core.ipam.addresses import Addresses
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.features.gateways.hosts import GatewayHosts, subnet_of
from tulle.features.gateways.vpn_servers import VpnServer, VpnServers
from tulle.host.firewall.vpn import dns_address
from tulle.membership.channel import MembersChannel
from tulle.mesh.peername import PeerName
from tulle.networks.container_reference import CLIENT
from tulle.networks.ipv6 import subnet_with_prefix, with_prefix
from tulle.networks.network import SHARED, Network
from tulle.networks.zones import zone_of
from tulle.node.wireguard_keys import PUBLISHED
from tulle.problems import Code, Problem, limited
from tulle.resources.channel import ID_SIZE
from tulle.resources.gateway_reports import GatewayReports
from tulle.resources.vpn import Client, check_client_name, holder_of

log = logging.getLogger(__name__)

MAX_CLIENTS = 1024
MIN_IPV6_MTU = 1280
_MAX_SHOWN = 5
"""The limit of clients whose problem gets a line of its own in the status."""
ADDRESS_WAIT = 10.0
"""Timeout in seconds for the allocation of a client's address."""
DELETION_DELAY = 60.0
"""Seconds until the clients of a former member are deleted; they lose access immediately. Deletion waits
because membership statements arrive in any order, so a host can briefly seem not to be a member.
"""
_NEEDS_ENCRYPTION = (
    "VPN clients need an encrypted cluster, as only that knows its members: encrypt it with `tulle"
    " cluster encrypt`"
)


class NewClient(msgspec.Struct, frozen=True):
    """The values for a new client's WireGuard configuration, for the HTTP API.

    ``mtu``: the containers' MTU. ``address6`` and ``subnet6`` are "" if the client cannot have IPv6.
    """

    address: str
    subnet: str
    dns: str
    domain: str
    mtu: int
    gateways: list[VpnServer]
    address6: str = ""
    subnet6: str = ""


class ClientReport(msgspec.Struct, frozen=True):
    """A client, for the HTTP API. ``through``: the gateway to which it is connected now; "" if to none."""

    name: str
    address: str
    network: str
    gateways: list[str]
    through: str
    added_by: str
    problem: str


class VpnClients:
    """Manages the cluster's list of VPN clients, and the addresses of the clients that this
    host has added."""

    def __init__(
        self,
        runner: NodeRunner,
        hosts: GatewayHosts,
        reports: GatewayReports,
        gateways: VpnServers,
        addresses: Addresses,
        networks: IsolatedNetworks,
        mtu: int,
    ) -> None:
        self._runner = runner
        self._node = runner.node
        self._hosts = hosts
        self._reports = reports  # gossip: which gateway each client is connected to
        self._servers = gateways
        self._addresses = addresses
        self._networks = networks
        self._mtu = mtu  # the shared network's
        self._changing = asyncio.Lock()
        """Held by ``add``, so that ``reconcile`` does not release an address before its client exists."""
        self._claimed: set[str] = set()  # the holders that ``_claim`` has handled
        self._non_member_since: dict[bytes, float] = {}
        """By host key: since when that host has not been a member."""

    async def add(self, name: str, key: bytes, network: str = "", through: Sequence[str] = ()) -> NewClient:
        """Add the client with this public key. Raises UserError and StorageError.

        ``through``: its VPN endpoints, as HOST or HOST=ADDRESS; by default, this host and one other.
        """
        check_client_name(name)
        members, names = self._node.members, self._node.names
        if members is None:
            raise UserError(_NEEDS_ENCRYPTION, 409)
        members.commands.require_permanent()
        if why_not_member := members.gatekeeper.problem:
            raise UserError(why_not_member, 409)
        if names is None:
            raise UserError("this host runs without DNS: add the client on another one", 409)
        its_network = self._networks.get(network) if network else SHARED
        mtu = its_network.mtu or self._mtu
        async with self._changing:
            self._check_new(members, name, key, its_network)
            gateways = await self._servers.choose(members, through)
            has_ipv6 = mtu >= MIN_IPV6_MTU and await self._servers.carry_ipv6(gateways)
            try:
                address = await self._allocate(its_network, holder_of(key))
                network_id = its_network.id if its_network.isolated else ""
                client = Client(name, key, str(address), network=network_id, hosts=tuple(gateways))
                client = client.signed(members.own)
                self._node.settings.add(client.digest(ID_SIZE), client)
            finally:
                self._release_unused()  # the new address too, if the client was not added
        await self._runner.saved()
        return NewClient(
            address=str(address.ip),
            subnet=str(address.network),
            dns=str(dns_address(address.network)),
            domain=names.domain.rstrip("."),
            mtu=mtu,
            gateways=list(gateways.values()),
            address6=str(with_prefix(address.ip)) if has_ipv6 else "",
            subnet6=str(subnet_with_prefix(address.network)) if has_ipv6 else "",
        )

    def _check_new(self, members: MembersChannel, name: str, key: bytes, network: Network) -> None:
        known, names = self.all(), self._node.names
        if any(client.name == name for client in known):
            raise UserError(
                f"there is a client {name}; choose another name, or run `tulle client rm {name}`", 409
            )
        if names is not None and names.lookup(f"{name}.{zone_of(network.name)}" if network.name else name):
            raise UserError(f"a container is called {name}; choose another name for the client", 409)
        if key in _keys_of_hosts(members) or any(client.key == key for client in known):
            raise UserError("a host or another client has this key; make a new one", 409)
        if len(known) >= MAX_CLIENTS:
            raise UserError(f"too many VPN clients (limit {MAX_CLIENTS}); remove some first", 409)

    async def _allocate(self, network: Network, holder: str) -> IPv4Interface:
        try:
            async with asyncio.timeout(ADDRESS_WAIT):
                if network.isolated:
                    return await self._networks.addresses.allocate(network, holder)
                return await self._addresses.allocate(holder, self._addresses.allocator.config.default_subnet)
        except TimeoutError:
            raise UserError("this host has no address to give now; `tulle status` says why", 503) from None

    async def remove(self, name: str) -> dict[str, str]:
        """Revoke a client. Raises UserError and StorageError.

        Returns the VPN endpoints that may still admit the client, each with the reason.
        """
        found = [existing for existing in self._node.settings.of_kind(Client) if existing.name == name]
        if not found:
            raise UserError(f"there is no client {name[:70]}; `tulle client ls` lists all", 404)
        for client in found:
            self._node.settings.remove(client)
        await self._runner.saved()
        return await self._servers.unconfirmed(found)

    def all(self) -> list[Client]:
        """The valid VPN clients: those that a current member has added, with an address in their network.

        A client with the WireGuard key of a host is ignored, because it would replace that host's tunnel.
        """
        members, clients = self._node.members, self._node.settings.of_kind(Client)
        if members is None or not clients or not _is_member(members):
            return []
        taken = _keys_of_hosts(members)
        added = [
            client
            for client in clients
            if client.added_by in members.view.present and client.key not in taken
        ]
        return list(filter(self._is_in_its_network, added))

    def _is_in_its_network(self, client: Client) -> bool:
        """Whether a client's address is in its network; otherwise it could hijack other traffic."""
        network = self.network_of(client)
        whole = None if network is None else subnet_of(self._node, network)
        # Without a known subnet, there is nothing to compare with.
        return whole is None or client.interface.network.subnet_of(whole)

    def network_of(self, client: Client) -> Network | None:
        """The client's network; None if that was removed or is unknown here."""
        if not client.network:
            return SHARED
        return self._node.networks.live.get(client.network) if self._node.networks is not None else None

    def reconcile(self) -> None:
        """Remove the clients of former members, and hold the addresses of those that this host added."""
        members = self._node.members
        if members is None or not _is_member(members) or self._changing.locked():
            return
        ever_admitted = members.view.sets.known
        former, mono = ever_admitted - members.view.present, now().mono
        self._non_member_since = {key: self._non_member_since.get(key, mono) for key in former}
        for client in self._node.settings.of_kind(Client):
            left_at = self._non_member_since.get(client.added_by)
            if left_at is not None and mono > left_at + DELETION_DELAY:
                log.warning("the client %s was removed with the host that added it", client.name)
                self._node.settings.remove(client)
            elif client.added_by == members.own.public:
                self._claim(client)
        # Release addresses only once the settings are on disk: a removal that cannot be written is undone.
        has_unsaved_changes = bool(self._node.settings.staged)
        if not has_unsaved_changes:
            self._release_unused()

    def _claim(self, client: Client) -> None:
        """Allocate a client's address again, if this host has lost its state and got the client by gossip."""
        network = self.network_of(client)
        if network is not None and self._node.ipam is not None and client.holder not in self._claimed:
            self._claimed.add(client.holder)
            if not self._addresses.held_by(client.holder):
                self._networks.addresses.adopt(network, client.holder, client.interface)

    def _release_unused(self) -> None:
        """Release all addresses that this host holds for VPN clients that do not exist."""
        used = {client.holder for client in self._node.settings.of_kind(Client)}
        for holder in list(self._addresses.held()):
            if holder.startswith(CLIENT) and holder not in used:
                self._addresses.release(holder, address=None)

    def reports(self) -> list[ClientReport]:
        clients = self.all()
        names = Counter(client.name for client in clients)
        return [self._report(client, same_named=names[client.name] - 1) for client in clients]

    def _report(self, client: Client, same_named: int) -> ClientReport:
        members, network = self._node.members, self.network_of(client)
        owner = members.view.hosts.get(client.added_by) if members is not None else None
        # A VPN endpoint gossips a report without a problem while the client is connected to it.
        gossiped = self._reports.about(client.holder)
        endpoint = PeerName(gossiped.host) if gossiped is not None and not gossiped.problem else None
        return ClientReport(
            name=client.name,
            address=str(client.interface.ip),
            network=client.network if network is None else network.name,
            gateways=[self._hosts.name(PeerName(host)) for host in client.hosts],
            through=self._hosts.name(endpoint)
            if endpoint is not None and self._hosts.is_reachable(endpoint)
            else "",
            added_by="" if owner is None else self._hosts.name(owner.name),
            problem=self._problem(client, same_named),
        )

    def _problem(self, client: Client, same_named: int) -> str:
        """Why a client has no access, or not as its user expects, with the remedy; "" if all is well.

        ``same_named``: the number of other clients with its name.
        """
        members, again = self._node.members, _add_again(client)
        if members is None or self.network_of(client) is None:
            return f"its network was removed; create it again, or run `tulle client rm {client.name}`"
        if same_named:
            return f"another client got the same name during a partition; {again}"
        reasons = {host: self._servers.problem(members, host) for host in map(PeerName, client.hosts)}
        if all(reasons.values()):
            listed = "; ".join(f"{self._hosts.name(host)}: {reason}" for host, reason in reasons.items())
            return f"none of its gateways works ({listed}); bring one back, or {again} with --through"
        return ""

    def problems(self) -> list[Problem]:
        """The clients that are not in effect."""
        found = [(report.name, report.problem) for report in self.reports() if report.problem]
        admitted = set(self.all())
        found += [
            (client.name, self._why_refused(client))
            for client in self._node.settings.of_kind(Client)
            if client not in admitted
        ]
        problems = [
            Problem(Code.VPN_CLIENT_UNAVAILABLE, f"VPN client {name}: {problem}")
            for name, problem in dict.fromkeys(found)
        ]
        return limited(problems, _MAX_SHOWN, "VPN clients have problems", "see `tulle client ls`")

    def _why_refused(self, client: Client) -> str:
        members = self._node.members
        if members is None or not _is_member(members):
            return "this host is no member of an encrypted cluster, and admits no client until it is"
        if client.added_by not in members.view.present:
            return f"it has no access, as the host that added it is no member; {_add_again(client)}"
        return f"it has no access, as its key is a host's or its address is foreign; {_add_again(client)}"


def _is_member(members: MembersChannel) -> bool:
    """Whether this host's own key is among the keys of the current members."""
    return members.own.public in members.view.present


def _add_again(client: Client) -> str:
    return f"run `tulle client rm {client.name}` and add it again"


def _keys_of_hosts(members: MembersChannel) -> set[bytes | None]:
    """The public WireGuard keys of the members; None for a member that has published none."""
    return {members.published(peer_id, PUBLISHED) for peer_id in members.view.keys}
