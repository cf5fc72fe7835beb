"""The structure of ``GET /traffic``: who talks to whom now. All amounts are per second."""

import msgspec


class Rates(msgspec.Struct, frozen=True, kw_only=True):
    """Traffic per second. The values are rounded up, so 0 means that there was no traffic at all."""

    sent_bytes: int = 0
    sent_packets: int = 0
    received_bytes: int = 0
    received_packets: int = 0

    @property
    def total_bytes(self) -> int:
        """In both directions."""
        return self.sent_bytes + self.received_bytes


class PeerTraffic(Rates, frozen=True, kw_only=True):
    """What a host exchanges with another host, directly or through relays.

    ``name`` is the other host's peer ID, and ``nickname`` its host name.
    """

    name: str
    nickname: str


class PartnerTraffic(Rates, frozen=True, kw_only=True):
    """What a container exchanges with one *partner*, the other end of its traffic. Unknown fields are ""."""

    kind: str
    """One of "container", "host" and "group". A host also stands for what it forwards, as to the internet.
    The group is all broadcasts and multicast, which are only counted where they are sent."""
    name: str  # never empty: without a name, it is the IP or MAC address
    container: str = ""  # the container's ID
    address: str = ""
    host: str = ""  # the peer ID of the partner's host
    nickname: str = ""  # its host name


class ContainerTraffic(Rates, frozen=True, kw_only=True):
    """The traffic of a container on one network. The ``partners`` with the most traffic are first."""

    container: str
    name: str
    network: str
    partners: list[PartnerTraffic]


class HostTraffic(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of the host with the peer ID ``name``. ``problem``: why it is unknown, or ""."""

    name: str
    nickname: str
    problem: str = ""
    peers: list[PeerTraffic] = []
    containers: list[ContainerTraffic] = []


class TrafficReport(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of this host, followed by that of other hosts if it was requested."""

    hosts: list[HostTraffic]
