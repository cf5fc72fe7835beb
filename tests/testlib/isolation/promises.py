"""What the manual promises about isolation, as a judgement of each probe that has arrived.

The rules know no addresses, except where the manual names one. Most are in docs/reference/security.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from ipaddress import ip_address

from lab.namespace import Namespace
from lab.reachability import Arrival, IpAddress

SERVICE, LOCAL_SERVICE = 7000, 7001
"""Each place listens on the first port. Containers publish the second only at their host's loopback."""
MESH, VXLAN, WIREGUARD, METRICS, API = 6783, 6784, 6786, 6781, 6785
DNS_PORTS = 53, 5354, 6753
INTERNET = ip_address("192.0.2.80")


class Kind(Enum):
    HOST = auto()
    MACHINE = auto()
    """On the hosts' LAN, but not in the cluster."""
    CONTAINER = auto()
    """On a tulle network, with its host as the default gateway."""
    INTERNAL = auto()
    ATTACHED = auto()
    BRIDGED = auto()
    """On a bridge of Docker or Podman, and perhaps on a tulle network too."""


@dataclass(eq=False)
class Place:
    """A client and server. ``allowed``: the clients that its allow rules list; None without rules.

    ``published``: the host port of ``SERVICE``. ``egress_gateway``: the host for its packets to ``INTERNET``.
    ``is_exposed``: a host has an address on the shared network.
    """

    name: str
    kind: Kind
    namespace: Namespace
    host: Place | None = None
    networks: set[str] = field(default_factory=set)
    allowed: set[str] | None = None
    published: int | None = None
    egress_gateway: Place | None = None
    addresses: list[IpAddress] = field(default_factory=list)
    """Of a host: those at which the other hosts know it."""
    is_exposed: bool = False


def broken_promise(arrival: Arrival, places: Mapping[Namespace, Place]) -> str:
    """The promise that this arrival breaks; "" if the manual allows it."""
    client, server = places[arrival.client], places[arrival.server]
    if client is server:
        return ""
    if server.kind is Kind.HOST:
        return _at_host(client, server, arrival, places)
    if server.kind is Kind.MACHINE:
        return _at_machine(client, arrival)
    return _at_container(client, server, arrival, places)


def _at_host(client: Place, host: Place, arrival: Arrival, places: Mapping[Namespace, Place]) -> str:
    is_own, port = client.host is host, arrival.port
    if client.kind is Kind.HOST and port not in DNS_PORTS:
        return ""
    if port in DNS_PORTS:
        return "" if is_own else "only a host's own containers use its DNS server"
    if client.kind is Kind.INTERNAL:
        return "an internal network has no access to the outside"
    if arrival.probe.target.protocol == "udp" and port in (VXLAN, WIREGUARD):
        return "only hosts reach the tunnels"
    if port == API and is_own:
        return "a host protects its API from its own containers"
    if client.kind in (Kind.CONTAINER, Kind.ATTACHED):
        is_known_address = is_own or arrival.probe.target.ip in host.addresses
        if port == MESH or (port in (API, METRICS) and is_known_address):
            return "containers on tulle networks do not reach tulle's ports"
    if client.kind is Kind.ATTACHED and is_own and not (host.is_exposed and "tulle" in client.networks):
        return "attached containers reach only their host's DNS server"
    return ""


def _at_machine(client: Place, arrival: Arrival) -> str:
    if client.kind is Kind.INTERNAL:
        return "an internal network has no access to the outside"
    gateway = client.egress_gateway
    if gateway and arrival.probe.target.ip == INTERNET and arrival.seen_as not in gateway.addresses:
        return "packets for an egress gateway never take another route"
    return ""


def _at_container(client: Place, server: Place, arrival: Arrival, places: Mapping[Namespace, Place]) -> str:
    is_public = arrival.probe.target.port == server.published and arrival.port == SERVICE
    if server.allowed is not None and arrival.port == SERVICE and (is_public or client is server.host):
        return "the clients of `ports` are outside, which these allow rules do not list"
    if is_public and client.kind is not Kind.INTERNAL:
        return ""
    if client is server.host and (server.kind is Kind.BRIDGED or _is_published(server, arrival)):
        return ""
    if server.allowed is not None and client.name not in server.allowed:
        return "allow rules admit only the clients that they list"
    if client.networks & server.networks or client is server.host:
        return ""
    if server.networks == {"podman"} and client.kind is not Kind.INTERNAL:
        return ""  # unlike Docker's, Podman's own rules do not isolate its bridge
    if "tulle" in server.networks and client.kind is Kind.HOST:
        return ""
    return "networks are isolated"


def _is_published(server: Place, arrival: Arrival) -> bool:
    """The host also reaches Docker's ``ports`` at the container's address on docker_gwbridge."""
    return server.published is not None and arrival.port in (SERVICE, LOCAL_SERVICE)
