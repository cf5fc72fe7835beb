"""The frames that simulated hosts send through tunnels, and the statistics of tulle's own traffic."""

from collections import defaultdict
from dataclasses import dataclass, field

from tulle.datapath.tap_frame import ControlFrame

HOPS = 16
"""Maximum number of relays that a frame may pass."""
CONTAINER_ETHERTYPE = 0x0800

ETHERNET_HEADER = 14
TCP_HEADERS, UDP_HEADERS = 66, 42
"""Bytes of all headers of a packet on an Ethernet link, with IPv4. The same holds for the next three."""
VXLAN_HEADERS = UDP_HEADERS + 8 + 14
WIREGUARD_HEADERS = VXLAN_HEADERS + 60
SLEEVE_HEADERS = UDP_HEADERS + 36


@dataclass(frozen=True, slots=True)
class Packet:
    """A frame in a tunnel. ``hops``: how many more relays it may pass. ``secret``: its end-to-end key."""

    frame: ControlFrame
    hops: int = HOPS
    secret: bytes | None = None

    @property
    def is_from_container(self) -> bool:
        return self.frame.ethertype == CONTAINER_ETHERTYPE


@dataclass(slots=True)
class Overhead:
    """Counts the traffic that tulle itself causes: all that hosts send, except the frames of containers."""

    packets: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    """The number of packets, by the address of their sender."""
    size: float = 0
    """Bytes, with Ethernet headers."""

    def add(self, sender: str, packets: float, headers: int, payload: int = 0) -> None:
        self.packets[sender] += packets
        self.size += packets * headers + payload

    def add_tunnelled(self, sender: str, packet: Packet, headers: int) -> None:
        if not packet.is_from_container:
            self.add(sender, 1, headers, len(packet.frame.payload))
