"""Creates and updates everything that the daemon needs in the kernel. ``daemon/cleanup.py`` removes it.

``Kernel`` owns the bridge, the tunnel devices with their eBPF maps, and the firewall table, and lists them
for the reconciler. All of them stay when the daemon stops. The firewall starts before the data path, and
accepts tunnelled frames only from current neighbours and, for ``SENDER_GRACE``, from former neighbours.

A ``Plan`` says what the daemon wants. An *adopted* bridge was left by a previous daemon. A neighbour's
address is on the underlay, or inside WireGuard (``is_inside``), where frames are encrypted.

A *sender* is an address from which the firewall accepts tunnelled frames. ``use_tables`` derives the senders
from the forwarding tables, and ``_write_senders`` writes them to the kernel in the background.

Three kinds of tables occur here. ``Tables``, ``use_tables`` and ``hold_tables`` are about the forwarding
tables. ``Kernel.tables`` has tulle's nftables tables. ``FullTables`` watches kernel tables that can overflow.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Network, IPv6Network

from tulle.core.routed_networks import RoutedNetworks
from tulle.datapath.relay_tables import RelayTables
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import ShortId, Tables, TransportKind
from tulle.datapath.wireguard import CorrectEndpoint, WireguardPeer, is_inside
from tulle.errors import UserError
from tulle.host.bpf.layout import Counter
from tulle.host.bpf.libbpf import BpfUnavailable
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers.bridge import Bridge, BridgeConfig, ensure_bridge, remove_bridge
from tulle.host.containers.bridge import describe as describe_bridge
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.expose import Exposure
from tulle.host.containers.reannounce import Reannouncer
from tulle.host.containers.veth import MAX_GSO_SIZE, SLEEVE_GSO_SIZE, VethConfig
from tulle.host.firewall import published_ports
from tulle.host.firewall.forwarding import Forwarding, NoRouter
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.firewall.resolver_port import ResolverPort
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink.requests import KernelRefused
from tulle.host.probes.full_tables import FullTables
from tulle.host.reconcile.mark_conflicts import MarkConflicts
from tulle.host.reconcile.objects import KernelObject
from tulle.host.reconcile.reconciler import Difference, KernelObjects, Reconciler
from tulle.host.sleeve.pm_qos import PmQos
from tulle.host.sleeve.sleeve import Sleeve
from tulle.host.userspace.path import DataPath, UserSpacePath
from tulle.host.vxlan.device import KernelPath, mark_device, mark_of_device, remove_device
from tulle.host.vxlan.multicast_snooping import GroupWatch, Joined
from tulle.host.wireguard import fair_queue, relay
from tulle.host.wireguard.device import Wireguard, remove_wireguard
from tulle.host.wireguard.endpoints import EndpointReconciler
from tulle.host.wireguard.vpn import ClientTunnels
from tulle.mesh.config import is_within
from tulle.problems import Problem

log = logging.getLogger(__name__)

CHECK_INTERVAL = 4.0
"""Seconds between two runs of ``Kernel._upkeep``."""

NO_EBPF = "this host has no eBPF, as `tulle status` explains"

SENDER_GRACE = 30.0
"""Seconds for which frames of a former neighbour are still accepted: it uses its old forwarding tables until
it learns of the change."""


@dataclass(frozen=True, slots=True)
class WireguardUse:
    """Whether this host uses WireGuard."""

    key: bytes | None = field(repr=False)
    """This host's private key; None if WireGuard is not used."""
    reason: str
    """Why it is not used; "" if it is, or there is no password."""
    has_device: bool
    """Whether a WireGuard device exists or will be created, or a previous daemon's firewall rules expect one.
    If WireGuard then turns out not to be used, its remains are removed."""

    def without(self, reason: str) -> WireguardUse:
        """A copy for a host that cannot use WireGuard for this reason."""
        return replace(self, key=None, reason=reason) if self.key is not None else self


NO_WIREGUARD = WireguardUse(key=None, reason="", has_device=False)


class Kernel:
    """This daemon's objects in the kernel. Create it with ``open``.

    ``path`` is the data path, ``veths`` has the containers' interfaces, and ``exposure`` the host's own
    addresses on the bridge.
    """

    def __init__(
        self,
        plan: Plan,
        bridge: Bridge,
        path: DataPath,
        firewall: Firewall,
        veths: Veths,
        exposure: Exposure,
        sleeve: Sleeve,
        wireguard: Wireguard | None = None,
        wireguard_use: WireguardUse = NO_WIREGUARD,
    ) -> None:
        self.bridge = bridge
        self.path = path
        self.veths = veths
        self.exposure = exposure
        self.sleeve = sleeve
        self.wireguard = wireguard
        """The WireGuard device; None if it is not used, for the reason in ``wireguard_use``."""
        self.wireguard_use = wireguard_use
        self.relay_rules: relay.RelayRules | None = None  # None without WireGuard
        self.wireguard_listeners: list[Callable[[str], None]] = []
        """Called with the reason why the WireGuard device is missing, and with "" when it exists again."""
        self._wireguard_missing = ""  # what the listeners were told last
        self._wireguard_endpoints: EndpointReconciler | None = None  # set by ``watch_endpoints``
        self.remove_on_close = not bridge.adopted
        """Whether the daemon removes all kernel objects after ``close``. That is true after a reset. It is
        also true during a start that has created the bridge, so that a failed start leaves nothing behind."""
        self.was_gateway = bool(firewall.routed.networks)
        """Whether a previous daemon had made this host the gateway of containers."""
        self.reannouncer = Reannouncer(bridge.name)  # repeats gratuitous ARP for hosts that were away
        self._plan = plan
        self.firewall, self.tables = firewall, firewall.tables
        self.resolver_port = ResolverPort(self.tables, firewall.set_resolver_ports, firewall.resolver_ports)
        self.published = PublishedPortsTable(firewall, bridge.name, plan.published_addresses)
        self.client_tunnels = ClientTunnels(firewall, bridge.name)
        self._on_frame: Callable[[bytes], None] | None = None  # kept for a recreated TAP device
        self._mark_conflicts = MarkConflicts(self.describe)  # other software that uses our packet marks
        self.reconciler = Reconciler(
            [
                self,  # recreates missing devices: see ``differences``
                KernelObjects(self.describe),
                firewall,
                self.published,
                self.client_tunnels,
                NoRouter(self.tables),
                self.tables,
                self._mark_conflicts,
            ]
        )
        """Restores what other processes change on this machine."""
        self.full_tables = FullTables()  # reports kernel tables that overflow
        self.routed = RoutedNetworks(firewall, bridge.name)  # the networks whose default gateway this host is
        self._uses_sleeve = False  # whether any hop in the forwarding tables does
        self._held_tables: Tables | None = None
        """The tables that ``release_tables`` will apply; None unless ``hold_tables`` is in effect."""
        # Which hosts may send tunnelled frames. ``_senders_check`` writes them in the background.
        self._senders: dict[str, float] = {}
        """The time until which each address is accepted: infinite for a current neighbour."""
        self._requested_senders: frozenset[str] | None = None
        """The addresses that ``_write_senders`` was last asked to write; None until the first request."""
        self._member_addresses: frozenset[str] | None = None
        """The tunnel addresses that members have inside WireGuard; None if not known yet."""
        self._senders_check = Check("the firewall for peers", self._write_senders)
        self._tasks = Tasks()
        self._tasks.spawn(self._senders_check.run(immediately=False))
        upkeep = Check("the choice of data paths", self._upkeep, CHECK_INTERVAL)
        self._tasks.spawn(upkeep.run(immediately=False))

    @classmethod
    async def open(cls, plan: Plan, missing: tuple[str, ...] = ()) -> Kernel:
        """Create everything, or take over what a previous daemon left. Raises UserError.

        ``missing``: the kernel features that the kernel data path lacks. The firewall starts before the data
        path, so that no port is ever open that should be closed.
        """
        async with AsyncExitStack() as undo:
            bridge = await ensure_bridge(plan.bridge)
            if not bridge.adopted:  # a failed start removes only what no previous daemon has left
                undo.push_async_callback(remove_bridge, bridge.name)
                undo.push_async_callback(asyncio.to_thread, remove_wireguard, bridge.name)
                undo.push_async_callback(remove_device, bridge.name)
            firewall = Firewall(plan.firewall)
            await firewall.tables.start(takes_over=bridge.adopted)
            undo.push_async_callback(firewall.stop if bridge.adopted else firewall.remove)
            exposure = Exposure(bridge, firewall)
            await firewall.start(await exposure.exposed())
            wireguard, wireguard_use = await _open_wireguard(plan)
            path = await _open_path(plan, missing, wireguard)
            undo.callback(path.close)
            if not path.in_kernel:
                wireguard, wireguard_use = None, wireguard_use.without(NO_EBPF)
            if wireguard is None and wireguard_use.has_device:
                await asyncio.to_thread(remove_wireguard, bridge.name)
                await asyncio.to_thread(fair_queue.remove_programs)
            await exposure.start(path.names.vxlan)
            sleeve = Sleeve(plan.port, plan.host, pm_qos=PmQos() if plan.pm_qos else None)
            undo.pop_all()  # success: keep everything
        veths = Veths(plan.veth, path.names.vxlan)
        firewall.diagnosis.follow_ipv6_use(lambda: any(endpoint.ipv6 for endpoint in veths.endpoints))
        kernel = cls(plan, bridge, path, firewall, veths, exposure, sleeve, wireguard, wireguard_use)
        kernel.reannouncer.device = path.names.vxlan
        kernel.reannouncer.sources += [veths.announcements.current, exposure.announcements]
        if wireguard is not None:
            kernel.relay_rules = await asyncio.to_thread(
                relay.RelayRules, kernel.tables, plan.port, sleeve.socket.set_gro
            )
            kernel.reconciler.add(kernel.relay_rules)
        await kernel.reconciler.adapt()  # applies the current settings to what a previous daemon left
        kernel.reconciler.start()
        return kernel

    def on_frame(self, deliver: Callable[[bytes], None]) -> None:
        """Call ``deliver`` from now on for each frame for the daemon itself."""
        self._on_frame = deliver
        self.path.tap.on_frame(deliver)

    def drain_frames(self, deliver: Callable[[bytes], None]) -> None:
        """Read all waiting frames for the daemon, and all waiting datagrams of the sleeve."""
        self.path.tap.drain(deliver)
        self.sleeve.receive(drain=True)

    def problems(self) -> list[Problem]:
        """What is wrong with tulle's kernel objects, the kernel's tables, or another firewall."""
        diagnosis = self.firewall.diagnosis
        parts = self.reconciler, self.full_tables, diagnosis, self._mark_conflicts, self.relay_rules
        found = [problem for part in parts if part is not None for problem in part.problems()]
        if self._plan.bypass and self.path.in_kernel:
            found += self.firewall.foreign.obstacles.for_bypass(self.firewall.config.bridge)
        return found

    @property
    def blocked_by(self) -> Sequence[str]:
        """The firewall chains of other processes that drop all packets between containers."""
        return self.firewall.diagnosis.blocked_by

    def forget_path_mtus(self) -> None:
        """Remove the IPv4 path MTUs from the kernel's routing cache, so that it measures them again.

        IPv6 path MTUs cannot be removed.
        """
        try:
            sysctl.trigger("ipv4/route/flush")
        except UserError as error:
            log.warning("%s; tunnels will use a larger path MTU only after ten minutes", error)

    def watch_groups(self, on_change: Callable[[Joined], None]) -> None:
        """Call ``on_change`` from now on with the multicast groups that have members on this host."""
        self._tasks.spawn(GroupWatch(self.bridge.name, self.path.names.vxlan, on_change).run())

    def use_wireguard(self, peers: frozenset[WireguardPeer], members: frozenset[str]) -> None:
        """Set the WireGuard peers. ``members``: the tunnel addresses of all hosts that may become peers."""
        if self.wireguard is None:
            return
        if members != self._member_addresses:
            self._member_addresses = members
            self._senders_check.request()
        try:
            self.wireguard.use(peers)  # it blocks, but no longer than passing it to a thread would
        except OSError as error:
            log.warning("WireGuard rejected a peer; this is tried again: %s", error)

    def watch_endpoints(self, report: Callable[[Mapping[bytes, UdpAddress]], None]) -> None:
        """Call ``report`` regularly from now on with the endpoints that WireGuard uses, by public key."""
        if self.wireguard is not None:
            self._wireguard_endpoints = EndpointReconciler(self.tables, self.wireguard, report)
            self._tasks.spawn(self._wireguard_endpoints.check.run())

    def traffic_seen(self) -> None:
        """Containers have exchanged packets with other hosts."""
        if self._wireguard_endpoints is not None:
            self._wireguard_endpoints.traffic_seen()

    def correct_endpoint(self, order: CorrectEndpoint) -> None:
        if self._wireguard_endpoints is not None:
            self._wireguard_endpoints.correct(order)

    def use_relays(self, tables: RelayTables) -> None:
        """Set this host's paths through kernel relays, and the paths that this host relays for others."""
        if self.relay_rules is not None:
            self.relay_rules.use(tables)

    def use_tables(self, tables: Tables, moved: Mapping[ShortId, ShortId] | None = None) -> None:
        """Set the forwarding tables, and accept tunnelled frames from their neighbours only.

        ``moved``: the short ids that have changed; see ``UseTables``.
        """
        if moved:
            self.path.move_peers(moved)
        if self._held_tables is not None:
            self._held_tables = tables
            return
        hops = [*tables.direct.values(), *tables.routes.values()]  # to neighbours, and towards all hosts
        self._uses_sleeve = any(hop.transport is TransportKind.SLEEVE for hop in hops)
        self._allow_senders(frozenset(hop.remote_ip for hop in hops if hop.transport is TransportKind.VXLAN))
        # This comes after the senders: if it raises an error, ``path.refresh`` retries only this step.
        change = self.path.apply(tables)
        # Forget the MAC addresses behind lost hosts, but not in an encrypted cluster: frames to an unknown
        # MAC address are flooded, so all hosts could read them.
        if change.drop_routes and not self.sleeve.is_encrypted:
            self.path.forget_peers(change.drop_routes)

    def hold_tables(self) -> None:
        """Freeze the forwarding tables until ``release_tables``, so that containers exchange no frames with
        the hosts of a cluster that this host is still joining."""
        self._held_tables = self.path.tables

    def release_tables(self) -> None:
        held, self._held_tables = self._held_tables, None
        if held is not None:
            self.use_tables(held)

    def _allow_senders(self, addresses: Set[str]) -> None:
        """Accept frames from these addresses, and for a while from the addresses that were allowed before."""
        grace_end = asyncio.get_running_loop().time() + SENDER_GRACE
        previous = {address: min(until, grace_end) for address, until in self._senders.items()}
        self._senders = previous | dict.fromkeys(addresses, math.inf)
        self._expire_senders()

    def refuse_senders(self, addresses: Set[str]) -> None:
        """Accept no more frames from these addresses until they are in the tables again."""
        self._senders = {sender: until for sender, until in self._senders.items() if sender not in addresses}
        self._expire_senders()

    def _expire_senders(self) -> None:
        """Drop the senders whose time is over, and request a write if the set of senders has changed."""
        now = asyncio.get_running_loop().time()
        self._senders = {address: until for address, until in self._senders.items() if until > now}
        if self._senders.keys() != self._requested_senders:
            self._requested_senders = frozenset(self._senders)
            self._senders_check.request()

    def describe(self) -> list[KernelObject]:
        """All kernel objects that tulle owns, except the firewall's, in their desired state."""
        # While ``routed`` or ``published`` is changing, it turns forwarding on itself. Leave forwarding out
        # meanwhile, or the reconciler would count that as a repair.
        is_changing = self.routed.is_changing or self.published.is_changing
        forwarding = [Forwarding(self.bridge.name)] if self.firewall.forwards and not is_changing else []
        return [
            *describe_bridge(self._plan.bridge, self.bridge.index),
            *(self.wireguard.describe() if self.wireguard is not None else ()),
            *self.path.describe(),
            *self.exposure.describe(),
            *forwarding,
            *(published_ports.loopback_access(self.bridge.name) if self.published.ports else ()),
        ]

    async def differences(self, _complete: bool) -> list[Difference]:
        """See ``reconciler.Part``: missing devices, which need more than one request to be restored."""
        missing = [self.bridge.name] if interfaces.name_of(self.bridge.index) is None else []
        missing += self.path.missing()
        if not missing:
            return []
        what, wrong = ("the device", "was removed") if len(missing) == 1 else ("the devices", "were removed")
        return [Difference("link", f"{what} {' and '.join(missing)}", wrong, self.recreate_devices)]

    async def recreate_devices(self) -> None:
        """Create missing devices again, and connect the containers to them. Raises UserError."""
        bridge = await ensure_bridge(self._plan.bridge)
        with _as_user_error(self._plan.tunnel_port):
            self.path = await self.path.recreate(self._plan.tunnel_port, self._plan.bridge.mtu)
            await mark_device(self._plan.bridge.name, self._plan.mark)
        self.path.set_resolver(self._plan.bridge.resolver)
        self.sleeve.use_tap(self.path.tap)
        if self._on_frame is not None:
            self.path.tap.on_frame(self._on_frame)
        # Even if the bridge existed already: a failed call may have created it without the host's addresses.
        self.exposure.restore(bridge)
        self.bridge = bridge
        await self.rejoin()

    async def rejoin(self) -> None:
        """Connect all containers to the bridge again, with its current settings."""
        await self.veths.rejoin()

    async def close(self) -> None:
        """Stop, and leave everything in place: containers stay connected."""
        await self._stop_tasks()
        self.veths.stop()
        self.exposure.stop()
        self.sleeve.close()
        await self.firewall.stop()
        self.path.close()

    async def _write_senders(self) -> None:
        """Give the firewall the accepted senders, except the WireGuard addresses of non-members.

        WireGuard then loses the peers that are neither senders, nor VPN clients, nor in ``use_wireguard``.
        """
        peers = {
            address
            for address in self._requested_senders or ()
            if not is_inside(address) or self._member_addresses is None or address in self._member_addresses
        }
        await self.firewall.set_peers(peers)
        if self.wireguard is not None:
            await asyncio.to_thread(self.wireguard.forget_others, peers)

    async def _upkeep(self) -> None:
        """The periodic upkeep of the data path: report a missing WireGuard device, expire former senders,
        look for full kernel tables, and fit the veths' GSO size to the transports in use."""
        if self.wireguard is not None:
            await self._report_missing_device(self.wireguard)
        # During a slow start, there are no forwarding tables yet, and ``_expire_senders`` would write an
        # empty set. The previous daemon's senders must stay until then, unless this host changes clusters.
        knows_senders = self._requested_senders is not None
        is_joining = self._held_tables is not None
        if knows_senders or is_joining:
            self._expire_senders()
        refused = self.path.counters()[Counter.DROP_CONNECTIONS_FULL]  # eBPF's connection table had no room
        self.full_tables.check(asyncio.get_running_loop().time(), refused)
        await self.veths.set_gso_size(SLEEVE_GSO_SIZE if self._uses_sleeve else MAX_GSO_SIZE)
        # This retries a failed write of the forwarding tables. It is last, because the kernel may reject it.
        self.path.refresh()

    async def _report_missing_device(self, wireguard: Wireguard) -> None:
        """Tell the ``wireguard_listeners`` if the device has disappeared or returned."""
        exists = interfaces.index_of(wireguard.name) is not None
        reason = "" if exists else await asyncio.to_thread(wireguard.missing)
        if reason != self._wireguard_missing:
            self._wireguard_missing = reason
            for listener in self.wireguard_listeners:
                listener(reason)

    async def _stop_tasks(self) -> None:
        await self.reconciler.stop()
        await self.reannouncer.stop()
        await self._tasks.stop()


@dataclass(frozen=True, slots=True)
class Plan:
    """What a daemon wants on this machine."""

    bridge: BridgeConfig
    firewall: FirewallConfig
    veth: VethConfig
    port: int
    """The port of the mesh and the sleeve. Tunnels use the next one."""
    host: str
    """The address of this host that the sleeve uses; "" for all."""
    cleartext_subnets: tuple[IPv4Network | IPv6Network, ...]
    """Where the kernel may send frames unencrypted."""
    wireguard: WireguardUse
    bypass: bool
    """Whether frames skip the bridge, and may take the fast path."""
    pm_qos: bool
    """Whether the sleeve keeps the CPUs out of deep sleep while it carries small frames."""
    mark: str
    """A salted hash of the password, kept on the VXLAN device. Unencrypted tunnels that a daemon with another
    mark has left behind are closed."""
    published_addresses: tuple[IPv4Network | IPv6Network, ...] = ()
    keep_cleartext: bool = False
    """Whether unencrypted tunnels stay for a moment, because the cluster was just encrypted."""
    same_cluster: bool = False
    """Whether the previous daemon is known to have been in this cluster, even if its mark differs."""

    @property
    def tunnel_port(self) -> int:
        return self.port + 1

    def allowed_tables(self, found: Tables, mark: str) -> Tables:
        """The part of a previous daemon's forwarding tables that may still be used. ``mark`` is its mark.

        Tunnels inside WireGuard stay if this host uses WireGuard. An unencrypted tunnel stays only if that
        daemon was in the same cluster, and the tunnel's address is in ``cleartext_subnets``.
        """
        if self.keep_cleartext:
            return found
        had_mark = bool(mark)  # a daemon without a password, or without trusted subnets, leaves none
        is_same_cluster = mark == self.mark or (self.same_cluster and had_mark)

        def may_stay(address: str) -> bool:
            is_encrypted = self.wireguard.key is not None and is_inside(address)
            return is_encrypted or (is_same_cluster and is_within(address, self.cleartext_subnets))

        return found.without_unencrypted(may_stay)


async def _open_path(plan: Plan, missing: tuple[str, ...], wireguard: Wireguard | None) -> DataPath:
    """The data path in the kernel, or the user-space data path if the kernel lacks something."""
    problem = "; ".join(missing)
    if not problem:
        try:
            return await _open_kernel_path(plan, wireguard)
        except (BpfUnavailable, PermissionError) as error:
            problem = str(error)
    path = await UserSpacePath.ensure(plan.bridge.name, plan.bridge.mtu, problem)
    path.set_resolver(plan.bridge.resolver)
    return path


async def _open_wireguard(plan: Plan) -> tuple[Wireguard | None, WireguardUse]:
    """The WireGuard device, if it is used and can be created."""
    use = plan.wireguard
    if use.key is None:
        return None, use
    wireguard = Wireguard(plan.bridge.name, use.key, plan.port, plan.bridge.mtu)
    try:
        await asyncio.to_thread(wireguard.start)
    except UserError as error:
        log.warning("%s; encrypted traffic goes through the daemon, which is slower", error)
        return None, use.without(str(error))
    return wireguard, use


async def _open_kernel_path(plan: Plan, wireguard: Wireguard | None) -> KernelPath:
    bridge = plan.bridge.name
    with _as_user_error(plan.tunnel_port):
        previous_mark = await mark_of_device(bridge)
        keep = partial(plan.allowed_tables, mark=previous_mark)  # filters the previous daemon's tables
        path = await KernelPath.ensure(
            bridge,
            plan.tunnel_port,
            plan.bridge.mtu,
            keep,
            bypass=plan.bypass,
            has_pods=plan.bridge.has_pods,
            wireguard=None if wireguard is None else wireguard.address,
        )
        await mark_device(bridge, plan.mark)
    path.set_resolver(plan.bridge.resolver)
    return path


@contextmanager
def _as_user_error(port: int) -> Iterator[None]:
    """Turn errors of the kernel about this UDP port into UserError."""
    try:
        yield
    except KernelRefused as error:
        if error.errno == errno.EADDRINUSE:
            text = f"UDP port {port} is in use; stop what uses it, or choose another with --port (one less)"
            raise UserError(text, 409) from error
        raise UserError(f"the kernel rejects the data path: {error.strerror}", 503) from error
