"""The structure of ``GET /traffic``: who talks to whom now. All amounts are per second."""

import msgspec


class Rates(msgspec.Struct, frozen=True, kw_only=True):
    """Rounded up, so that 0 means nothing."""

    sent_bytes: int = 0
    sent_packets: int = 0
    received_bytes: int = 0
    received_packets: int = 0

    @property
    def total_bytes(self) -> int:
        """In both directions."""
        return self.sent_bytes + self.received_bytes


class PeerTraffic(Rates, frozen=True, kw_only=True):
    """What a host exchanges with the host ``name``, over whatever relays."""

    name: str
    nickname: str


class PartnerTraffic(Rates, frozen=True, kw_only=True):
    """What a container exchanges with one partner.

    ``kind`` is "container", "host" (also for what it forwards, for example to the internet), or "group" for
    broadcasts and multicast, which are only counted where they are sent. ``name`` is never empty; without a
    name, it is the IP or MAC address. ``container`` is the id. ``host`` and ``nickname`` identify the
    partner's host. What is unknown is "".
    """

    kind: str
    name: str
    container: str = ""
    address: str = ""
    host: str = ""
    nickname: str = ""


class ContainerTraffic(Rates, frozen=True, kw_only=True):
    """The traffic of a container on one network. The ``partners`` with the most traffic are first."""

    container: str
    name: str
    network: str
    partners: list[PartnerTraffic]


class HostTraffic(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of one host. ``problem``: why it is unknown."""

    name: str
    nickname: str
    problem: str = ""
    peers: list[PeerTraffic] = []
    containers: list[ContainerTraffic] = []


class TrafficReport(msgspec.Struct, frozen=True, kw_only=True):
    """This host is first."""

    hosts: list[HostTraffic]
