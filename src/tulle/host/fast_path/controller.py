"""Turns the fast path on and off for each neighbour. The fast path is only safe if nothing in the host's
configuration, such as an IPsec policy, must see the tunnel packets in the IP stack.

A *survey* runs every few seconds, and after changes. For each neighbour, it either finds the uplink and
attaches the programs there, or finds a reason why the fast path is unsafe. The survey runs in a thread, but
only the event loop writes its result to the map. So a slow survey cannot allow a neighbour that has gone
meanwhile.

The map's keys are IPv4 addresses. So a neighbour with an IPv6 address is listed under a *stand-in*, an IPv4
placeholder.

A new IPsec policy must apply before the next survey. So an eBPF program counts the policy changes in
``IPSEC_CHANGES``, and the fast path is off while ``IPSEC_SURVEYED`` differs. The daemon copies the count
there after each survey.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import cache
from ipaddress import ip_address

from tulle.datapath.tables import Hop, ShortId, Tables, TransportKind
from tulle.host.bpf.loader import BpfObject
from tulle.host.concurrency.checks import Check
from tulle.host.fast_path import ipsec, tcx, uplinks
from tulle.host.fast_path.maps import (
    IPSEC_CHANGES,
    IPSEC_COUNTS,
    IPSEC_SURVEYED,
    NEIGHBOURS,
    SETTINGS,
    Neighbour,
    Settings,
)
from tulle.host.fast_path.uplinks import Unsuitable, Uplink
from tulle.host.maps.ipv6_neighbours import stand_ins
from tulle.host.netlink import sysctl
from tulle.host.netlink.notifications import Notifications
from tulle.host.netlink.requests import Rtnl

CHECK_INTERVAL = 4.0
"""Seconds between surveys. They are periodic, because the kernel sends no notification when another tool
attaches a TCX program. The eBPF programs follow route changes without the daemon.
"""
_PACE = 1.0  # minimum seconds between two surveys
_DEFAULT_SOURCE_PORTS = "32768 60999"
_NOT_CHECKED = "not checked yet"
_PROGRAMS = (*tcx.PROGRAMS.values(), ipsec.PROGRAM)

Survey = Mapping[str, Uplink | str]
"""By the address of each neighbour: its uplink, or why the fast path is off."""


def unusable_programs() -> tuple[str, ...]:
    """The eBPF programs that must not be loaded, because this kernel cannot have the fast path."""
    return _PROGRAMS if _kernel_obstacle() else ()


def _kernel_obstacle() -> str:
    """Why this kernel cannot have the fast path; "" if it can."""
    if not tcx.is_available():
        return "it needs Linux 6.6"
    return "" if ipsec.is_in_kernel() else "it needs a kernel with CONFIG_XFRM"


class FastPath:
    """Keeps the map of allowed neighbours and the uplinks' programs up to date. Both stay after ``close``.

    The owner calls ``start`` once, and ``use`` whenever the forwarding tables change. The state passes
    through three stages:

        _neighbours   the hosts with a VXLAN tunnel, from ``use``
        _survey       for each of them that was surveyed, its uplink or why the fast path is unsafe
        _allowed      the eBPF map, with the neighbours that have an uplink in ``_survey``
    """

    def __init__(
        self,
        programs: BpfObject,
        bridge: str,
        port: int,
        source_ports: tuple[int, int] | None,
        invalidate: Callable[[], None],
        undo: ExitStack,
    ) -> None:
        """``bridge``: the name of tulle's bridge. ``port``: the UDP port of the tunnels. ``source_ports``:
        the VXLAN device's own range of source ports, if it has one. ``invalidate`` makes the eBPF programs
        forget their cached decisions. The callbacks that close this object are added to ``undo``.
        """
        self._source_ports = source_ports
        self._bridge, self._port, self._invalidate = bridge, port, invalidate
        self._settings = programs.map(SETTINGS)
        undo.callback(self._settings.close)
        self._allowed = programs.map(NEIGHBOURS)
        undo.callback(self._allowed.close)
        self._ipsec_counts = programs.map(IPSEC_COUNTS)
        undo.callback(self._ipsec_counts.close)
        loaded = () if _kernel_obstacle() else _PROGRAMS
        self._programs = {name: os.dup(programs.program(name)) for name in loaded}
        self._lock = threading.Lock()
        """Protects the program descriptors, and ``_links``."""
        self._links: set[int] = set()  # the indexes of the interfaces that may have programs of tulle
        self._why_off = _NOT_CHECKED
        """Why the fast path is off for all neighbours; "" if it is not."""
        self._tables = Tables()
        self._neighbours: dict[str, Hop] = {}  # the VXLAN hops in ``_tables``, by remote address
        self._stand_ins: dict[str, str] = {}  # by the IPv6 address of a neighbour
        self._survey: Survey = {}
        self._ipsec_watch: Notifications | None = None
        self._check = Check("the fast path", self.reconcile, CHECK_INTERVAL, pace=_PACE)
        self._task: asyncio.Task[None] | None = None
        undo.callback(self.close)

    async def start(self, *, enabled: bool) -> None:
        """Replace the programs of a previous daemon, and follow the host's configuration from now on."""
        if obstacle := _kernel_obstacle():
            self._why_off = obstacle
            return
        try:
            self._links = await asyncio.to_thread(tcx.links_with_programs)
            if enabled:
                self._ipsec_watch = ipsec.watch(self._programs[ipsec.PROGRAM], self._check.request)
            self._why_off = "" if enabled else "--no-bypass"  # the option that turns the fast path off
        except OSError as error:
            self._why_off = _failure(error)
        await self.reconcile()  # even if it is off: this detaches the previous daemon's programs
        if not self._why_off:
            self._task = asyncio.create_task(self._check.run(immediately=False))

    def close(self) -> None:
        """Leave programs and map as they are. May be called twice."""
        if self._task is not None and not self._task.done():
            self._task.cancel()
        if self._ipsec_watch is not None:
            self._ipsec_watch.close()
        with self._lock:
            while self._programs:
                os.close(self._programs.popitem()[1])

    def use(self, tables: Tables) -> None:
        """Follow new forwarding tables.

        A host that is no longer a neighbour loses the fast path immediately.
        """
        self._tables = tables
        hops = (*tables.direct.values(), *tables.routes.values())
        old_stand_ins, self._stand_ins = self._stand_ins, stand_ins(tables)
        neighbours = {
            hop.remote_ip: hop
            for hop in hops
            if hop.transport is TransportKind.VXLAN and self._has_map_key(hop.remote_ip)
        }
        if neighbours != self._neighbours or old_stand_ins != self._stand_ins:
            self._neighbours = neighbours
            # A neighbour whose stand-in has changed must wait for the next survey.
            added_or_removed = old_stand_ins.items() ^ self._stand_ins.items()
            rekeyed = {address for address, _ in added_or_removed}
            self._write_allowed({ip: found for ip, found in self._survey.items() if ip not in rekeyed})
            self._check.request()

    def obstacle(self, peer: ShortId) -> str | None:
        """Why packets for this peer do not take the fast path, for ``status``.

        Returns "" if they take it, and None if the route to the peer is not a VXLAN tunnel.
        """
        hop = self._tables.routes.get(peer)
        if hop is None or hop.transport is not TransportKind.VXLAN:
            return None
        if self._why_off:
            return self._why_off
        uplink = self._survey.get(hop.remote_ip, _NOT_CHECKED)
        if isinstance(uplink, str):  # a reason instead of an uplink
            return uplink
        if self._ipsec_counts.get(IPSEC_CHANGES) != self._ipsec_counts.get(IPSEC_SURVEYED):
            return _NOT_CHECKED
        entry = self._allowed.get(self._map_key(hop.remote_ip))
        if entry is None or not entry.departed:  # the eBPF program sets it at the first such packet
            return f"no tunnel packet has left through {uplink.name} unchanged yet"
        return ""

    async def reconcile(self) -> None:
        """Survey the host, and apply the result."""
        # Read the count before the survey, which may miss a policy that changes while it runs.
        ipsec_changes = self._ipsec_counts.get(IPSEC_CHANGES) or 0
        self._write_allowed(await asyncio.to_thread(self._survey_host, self._neighbours))
        self._ipsec_counts.set(IPSEC_SURVEYED, ipsec_changes)

    def _map_key(self, address: str) -> str:
        return self._stand_ins.get(address, address)

    def _has_map_key(self, address: str) -> bool:
        """False for an IPv6 address that has no stand-in yet."""
        return ":" not in self._map_key(address)

    def _write_allowed(self, survey: Survey) -> None:
        """Update the map, so that it has exactly the current neighbours for which the survey has found an
        uplink.

        Raises OSError.
        """
        survey = {address: found for address, found in survey.items() if address in self._neighbours}
        if survey == self._survey:
            return
        # Mark all as unchecked until the map is written. If a write fails, the next survey then differs from
        # ``_survey``, and so is written even if it finds the same uplinks.
        self._survey = dict.fromkeys(self._survey.keys() | survey.keys(), _NOT_CHECKED)
        wanted = {
            self._map_key(address): Neighbour(found.index, found.link_header)
            for address, found in survey.items()
            if isinstance(found, Uplink)
        }
        # Ignore ``departed``, which the eBPF program sets.
        present = {address: entry._replace(departed=0) for address, entry in self._allowed.items()}
        if outdated := present.items() - wanted.items():
            for address, _ in outdated:
                self._allowed.delete(address)
            self._invalidate()
        for address, entry in wanted.items() - present.items():
            self._allowed.set(address, entry)
        self._survey = survey

    def _survey_host(self, neighbours: Mapping[str, Hop]) -> Survey:
        """Make a survey, and detach the programs from interfaces that are no longer uplinks. Blocking."""
        with self._lock:
            if not self._programs:  # closed
                return {}
            try:
                survey = self._find_uplinks(neighbours) if neighbours and not self._why_off else {}
                in_use = {found.index for found in survey.values() if isinstance(found, Uplink)}
                for link in self._links - in_use:
                    tcx.detach(link)
                self._links = in_use
            except OSError as error:
                return dict.fromkeys(neighbours, _failure(error))
            return survey

    def _find_uplinks(self, neighbours: Mapping[str, Hop]) -> Survey:
        """Find each neighbour's uplink and attach the programs there, or record why that is unsafe."""
        self._write_settings()
        protected = ipsec.protected_subnets(self._port)
        survey: dict[str, Uplink | str] = {}
        with Rtnl() as rtnl:
            prepare = cache(lambda index: self._prepare(rtnl, index))  # once for each uplink
            for address, hop in neighbours.items():
                try:
                    if any(ip_address(address) in subnet for subnet in protected):
                        raise Unsuitable("an IPsec policy may apply to the peer")
                    survey[address] = prepare(uplinks.link_to(rtnl, hop, self._port))
                except Unsuitable as reason:
                    survey[address] = str(reason)
        return survey

    def _write_settings(self) -> None:
        """Give the programs the tunnels' UDP port and range of source ports. The map's only key is 0."""
        first, last = self._source_ports or _ephemeral_ports()
        wanted, present = Settings(self._port, first, last), self._settings.get(0)
        # Ignore ``uses_last_port``, which the eBPF program sets.
        if present is None or present._replace(uses_last_port=0) != wanted:
            self._settings.set(0, wanted)

    def _prepare(self, rtnl: Rtnl, index: int) -> Uplink:
        """Check an interface, and attach the programs to it. Raises Unsuitable and OSError."""
        uplink = uplinks.inspect(rtnl, index, self._bridge)
        self._links.add(index)
        for direction, name in tcx.PROGRAMS.items():
            tcx.attach_last(index, direction, self._programs[name])
        return uplink


def _ephemeral_ports() -> tuple[int, int]:
    first, last = (sysctl.read("ipv4/ip_local_port_range") or _DEFAULT_SOURCE_PORTS).split()
    return int(first), int(last)


def _failure(error: OSError) -> str:
    return f"the kernel refused a request: {error.strerror}"
