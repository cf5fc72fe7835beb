"""The data path in user space, for machines without eBPF.

It removes any kernel data path, and adds a TAP device to the bridge. All frames between hosts pass through
the daemon, which sends them by the sleeve. This is slower, and works only while the daemon runs.

The ``Switch`` forwards the frames in place of the eBPF programs. It learns the *place* of each MAC address:
the ``peer`` that has it, and when it was last ``seen``.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address

from tulle.datapath.multicast.pruning import GroupTables
from tulle.datapath.tables import Change, ShortId, Tables, diff
from tulle.host.bpf.layout import Counter, PeerUse, Traffic
from tulle.host.containers.bridge import OPEN_PORT, TRANSPORT_PORT, add_port
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.reconcile.objects import DesiredLink, KernelObject
from tulle.host.userspace.switch import Switch
from tulle.host.userspace.tap import BridgeTap
from tulle.host.vxlan.device import DeviceNames, KernelPath, remove_device


class AllGroups:
    """Replaces the kernel path's multicast maps. The tables have no effect: multicast goes to every host."""

    def __init__(self) -> None:
        self.tables = GroupTables()

    def apply(self, tables: GroupTables) -> None:
        """Store the tables, for a later data path in the kernel."""
        self.tables = tables


class UserSpacePath:
    """The daemon's handle on the userspace data path. It has the methods of ``KernelPath`` for forwarding
    and status, so most of the daemon works with either. It lacks what needs eBPF, such as network policy.
    """

    in_kernel = False

    def __init__(self, names: DeviceNames, tap: BridgeTap, switch: Switch, reason: str) -> None:
        self.names = names
        self.tap = tap
        self.groups = AllGroups()
        self.reason = reason
        """What this machine lacks for the data path in the kernel, and what to do about it."""
        self._switch = switch

    @classmethod
    async def ensure(cls, bridge: str, mtu: int, reason: str) -> UserSpacePath:
        """Create the TAP device and add it to the bridge; removes an existing kernel path. Raises UserError.

        ``mtu`` is the containers' MTU.
        """
        names = DeviceNames.of(bridge)
        await remove_device(bridge)
        switch = Switch()
        tap = await asyncio.to_thread(_open_tap, names.tap, mtu, switch)
        try:
            await add_port(bridge, names.tap, transport=True)
        except BaseException:
            tap.close()
            raise
        # The TAP device also takes the place of the VXLAN device, as the bridge's port to other hosts.
        return cls(DeviceNames(bridge, vxlan=names.tap, tap=names.tap), tap, switch, reason)

    @property
    def tables(self) -> Tables:
        return self._switch.tables

    def apply(self, tables: Tables) -> Change:
        """Set the forwarding tables; returns the changes."""
        change = diff(self._switch.tables, tables)
        self._switch.tables = tables
        return change

    def set_resolver(self, address: IPv4Address | None) -> None:
        """Set the DNS server's address. Every host's bridge has it, so ARP for it is kept on this host."""
        self._switch.resolver = address.packed if address else b""

    def forget_peers(self, peers: Iterable[ShortId]) -> int:
        """Remove all MAC addresses of these peers; returns their number."""
        gone = frozenset(peers)
        return self._switch.forget(lambda _, peer: peer in gone)

    def move_peers(self, moved: Mapping[ShortId, ShortId]) -> None:
        """Update the MAC addresses of peers whose short ids have changed. ``moved`` maps old to new ids."""
        self._switch.move(moved)

    def forget_macs(self, macs: Iterable[bytes]) -> int:
        """Remove these MAC addresses; returns how many were known."""
        gone = frozenset(macs)
        return self._switch.forget(lambda mac, _: mac in gone)

    def mac_count(self) -> int:
        return len(self._switch.places())

    def macs(self) -> dict[bytes, ShortId | None]:
        """The peer of each known MAC address; None is this host."""
        return {mac: place.peer for mac, place in self._switch.places().items()}

    def last_seen(self) -> dict[bytes, float]:
        """The Unix time of the last frame from each known MAC address."""
        start = time.time() - time.monotonic()  # the Unix time at which the monotonic clock was 0
        return {mac: start + place.seen for mac, place in self._switch.places().items()}

    def traffic(self, peer: ShortId) -> Traffic:
        """The traffic with a peer since the daemon started."""
        return self._switch.traffic(peer)

    def take_peer_use(self) -> dict[ShortId, PeerUse]:
        """The peers with traffic since the last call."""
        marks, self._switch.peer_use = self._switch.peer_use, {}
        return marks

    def new_traffic(self) -> dict[Pair, PairTraffic]:
        """What each container has exchanged with containers on other hosts since the last call."""
        return self._switch.new_traffic()

    def peer_of(self, mac: bytes) -> ShortId | None:
        """The peer of a MAC address; None if it is on this host or unknown."""
        place = self._switch.places().get(mac)
        return None if place is None else place.peer

    def counters(self) -> dict[Counter, int]:
        """Counters of events and dropped frames since the daemon started."""
        return {counter: self._switch.counters[counter] for counter in Counter}

    def refresh(self) -> None:
        """Nothing to do. Only ``KernelPath`` has failed writes to retry, and multicast maps that expire."""

    def describe(self) -> list[KernelObject]:
        """The desired state of the TAP device."""
        return [
            DesiredLink(
                self.names.tap, self.tap.ifindex, master=self.names.bridge, port=OPEN_PORT | TRANSPORT_PORT
            )
        ]

    def missing(self) -> list[str]:
        """The interfaces of this path that another process removed."""
        return [self.tap.name] if interfaces.name_of(self.tap.ifindex) is None else []

    async def recreate(self, port: int, mtu: int) -> UserSpacePath:
        """Create a new path after another process removed the interface of this one. Raises UserError.

        Only ``KernelPath`` needs the ``port``.
        """
        self.tap.close()
        path = await UserSpacePath.ensure(self.names.bridge, mtu, self.reason)
        path._switch.continue_counters(self._switch)
        path.apply(self.tables)
        return path

    def close(self) -> None:
        """Remove the TAP device. Unlike the kernel path, nothing can forward frames without the daemon."""
        self.tap.close()


DataPath = KernelPath | UserSpacePath


def _open_tap(name: str, mtu: int, switch: Switch) -> BridgeTap:
    tap = BridgeTap(name, switch)
    try:
        sysctl.write({f"ipv6/conf/{name}/disable_ipv6": "1"})
        with Rtnl() as rtnl:
            rtnl.send([netlink.set_link(tap.ifindex, mtu=mtu, up=True)])
    except BaseException:
        tap.close()
        raise
    return tap
