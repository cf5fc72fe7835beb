"""The two ends of a simulated TCP connection, and the callbacks through which the simulated underlay
(``sim.network``) delivers data and frames to a host.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Protocol

from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.views import DialFailure
from tulle.sim.packets import Packet

Address = tuple[str, int]
"""IP address and port."""


def without_site(address: str) -> str:
    """An address as hosts see it, without its suffix ``@SITE``.

    The simulator adds that suffix to addresses behind NAT, because two sites may use the same private subnet.
    """
    return address.partition("@")[0]


def own_address(addresses: Iterable[str], other: str) -> str | None:
    """Among a host's ``addresses``, the address with the IP version of ``other``; None if it has none."""
    return next((ip for ip in addresses if is_ipv6(ip) == is_ipv6(other)), None)


class Host(Protocol):
    """The callbacks for a host's TCP connections, which ``sim.network.Network`` identifies by numbers."""

    addresses: tuple[str, ...]
    """One address for each IP version that the host has. The first address identifies the host."""
    port: int

    def accept(self, connection: int, remote: Address) -> bool:
        """Another host connects; False closes the connection immediately."""

    def dialled(self, connection: int, target: Address, local: Address) -> None:
        """A connection was established."""

    def dial_failed(self, target: Address, reason: str, failure: DialFailure) -> None:
        """A connection failed: timed out or refused."""

    def received(self, connection: int, data: bytes) -> None:
        """Data arrived."""

    def writable(self, connection: int) -> None:
        """A stream that was full accepts data again."""

    def unacknowledged(self, connection: int) -> None:
        """The other machine's kernel has stopped replying."""

    def closed(self, connection: int, reason: str) -> None:
        """The other end closed the connection, or the underlay broke it."""


class FrameReceiver(Protocol):
    """The data path of a host."""

    addresses: tuple[str, ...]
    alive: bool

    def arrived(self, packet: Packet, source: str) -> None:
        """A VXLAN packet arrived."""


@dataclass(slots=True, eq=False)
class End:
    """One end of a connection, with its own address ``ip``. ``peer`` is the other end."""

    connection: int
    host: Host
    ip: str
    peer: End | None = None
    open: bool = True
    inbox: list[bytes | None] = field(default_factory=list)  # held while the path is cut; None: end of stream
    arrival: float = 0.0  # when the last data sent to this end arrives
    unread: int = 0  # bytes in flight to this end
    cut_at: float = 0.0  # when the first data in ``inbox`` was held back
    unreachable_since: float | None = None  # since when not even the other machine's kernel responds
    ended: bool = False  # the notice that the other end is closed is in flight
    severed: bool = False  # a router has forgotten the connection, and drops its segments
