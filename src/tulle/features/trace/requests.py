"""The RPC subjects of a trace, and their request bodies.

In each body, ``address`` belongs to a container of the responding host, or to that host itself. ``other`` is
the other end of the path. Both are IPv4, even if the trace tests IPv6 (``version``). New fields need a
default, because hosts may run different versions.
"""

from ipaddress import IPv4Address
from types import NoneType
from typing import Annotated, Any, Literal, cast

import msgspec

from tulle.core.node.rpc import Subject
from tulle.errors import UserError
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.trace.facts import (
    DnsAnswer,
    Dropped,
    EgressChoice,
    Hop,
    IngressState,
    Interface,
    PolicyQuery,
    PolicyVerdict,
    Replies,
    Sightings,
)

PortNumber = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Seconds = Annotated[float, msgspec.Meta(ge=0, le=5)]


class InterfaceQuery(msgspec.Struct, frozen=True, kw_only=True):
    """How the interface treats the other end, and what listens on ``port``."""

    address: str
    other: str
    port: PortNumber | None = None
    udp: bool = False
    outside: bool = False  # the packets of the other end come from a host


class SendRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Ping the other end, and try its port."""

    address: str
    other: str
    port: PortNumber | None = None
    udp: bool = False
    seconds: Seconds = 2.0
    ipv6: bool = False  # both ends have IPv6 addresses, so ping these too
    version: Literal[4, 6] = 4
    via_service: bool = False  # connect to the Kubernetes API server's ClusterIP instead of the port


class NameQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Look up a DNS name. A name outside the cluster ends with a dot."""

    address: str
    seconds: Seconds = 2.0
    name: str


class WatchRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Capture the packets between the two ends."""

    address: str
    other: str
    seconds: Seconds
    version: Literal[4, 6] = 4


class ReachRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Send packets from a process on the responding host to ``address``, which may be on any host."""

    address: str
    port: PortNumber | None = None
    udp: bool = False
    version: Literal[4, 6] = 4


class ExitQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Ask for the egress gateway of packets to the external address ``other``."""

    address: str
    other: str


# A subject has its name on the wire, the type of the request, and the type of the response.
INTERFACE = Subject("trace-interface", InterfaceQuery, Interface)
SEND = Subject("trace-send", SendRequest, Replies)
NAMES = Subject("trace-names", NameQuery, DnsAnswer)
WATCH = Subject("trace-watch", WatchRequest, Sightings)
REACH = Subject("trace-reach", ReachRequest, Replies)
EXIT = Subject[ExitQuery, EgressChoice | None]("trace-exit", ExitQuery, cast(Any, EgressChoice | None))
INGRESS = Subject("trace-entrance", tuple[str, str, int], IngressState)  # client, protocol and port
"""The state of a published port on the responding host, for an external client."""
EGRESS = Subject("trace-egress", NoneType, list[Dropped])
"""Where the responding host's firewall has stopped containers' connections to external networks."""
HOP = Subject("trace-hop", str, Hop)
"""The next hop from the responding host to the host with this peer ID, or why there is none."""
HOST = Subject("trace-host", str, Hop)
"""Why the host with this peer ID does not respond to RPCs, although it has a link to the responding host."""
DROPS = Subject("trace-drops", NoneType, list[str])
"""The firewall chains of other software on the responding host that may be dropping packets now."""

# Only Kubernetes nodes serve these.
POLICY = Subject("trace-policy", PolicyQuery, PolicyVerdict)
HOST_NETWORK = Subject("trace-host-network", str, str)  # from a pod with ``hostNetwork`` to its node
_ApiServer = tuple[str, int, bool] | None  # the node's own API server: address, port, whether it is blocked
SERVICE = Subject[None, _ApiServer]("trace-service", NoneType, cast(Any, _ApiServer))


def ipv4(text: str) -> IPv4Address:
    """An address in a request. Raises UserError."""
    address = parse_ip_address(text)
    if not isinstance(address, IPv4Address):
        raise UserError("this is no address of a container")
    return address
