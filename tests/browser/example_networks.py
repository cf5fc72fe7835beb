"""Example clusters for the map: their daemons' reports, and the data of their other hosts."""

import hashlib
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

from report.reports import with_problems

from tulle.core.networks.schema import NetworkReport
from tulle.features.cluster_view.host_view import HostView, host_view, with_traffic
from tulle.features.traffic.schema import HostTraffic, PeerTraffic
from tulle.mesh.views import DialFailure
from tulle.report.schema import (
    ConnectionAttrs,
    ConnectionReport,
    ContainerReport,
    DirectPathReport,
    DnsEntry,
    DnsReport,
    IpamEntry,
    IpamReport,
    PeerConnection,
    PeerReport,
    Report,
    RouterReport,
    TransportAttempt,
    UnicastRoute,
)

DOMAIN = "tulle.internal."


@dataclass
class Box:
    """A container on host number ``host``. ``network``: one of ``networks``; 0: the shared one."""

    name: str
    host: int
    address: str
    network: int = 0
    image: str = ""
    unhealthy: bool = False
    allow: list[str] | None = None
    refused: int = 0
    is_docker: bool = False
    """It then has a hexadecimal ID, and a name in its engine that differs from its DNS name."""

    @property
    def id(self) -> str:
        return hashlib.sha256(self.name.encode()).hexdigest() if self.is_docker else f"netns:{self.name}"


@dataclass
class Example:
    """A cluster. ``gone`` hosts are away, ``slow`` pairs cannot use the fast transport, ``lossy`` ones
    lose packets, ``silent`` hosts do not answer. The first host relays for the ``relayed`` pairs."""

    hosts: Sequence[str]
    boxes: Sequence[Box]
    networks: Sequence[str] = ()
    gone: Sequence[int] = ()
    slow: Collection[tuple[int, int]] = ()
    lossy: Collection[tuple[int, int]] = ()
    silent: Sequence[int] = ()
    relayed: Collection[tuple[int, int]] = ()
    encrypted: bool = False

    def __post_init__(self) -> None:
        self._reached = [host for host in range(len(self.hosts)) if host not in self.gone]
        self._peers = [self._peer(host) for host in self._reached]
        self._entries = [
            DnsEntry(
                hostname=self._domain_name(box),
                origin=name_of(box.host),
                container_id=box.id,
                address=box.address,
            )
            for box in self.boxes
            if box.host not in self.gone
        ]

    def network_reports(self) -> list[NetworkReport]:
        """The isolated networks."""
        return [
            NetworkReport(
                name=name,
                id=f"{number:016x}",
                subnet=f"10.{number}.0.0/20",
                internal=False,
                gateway="",
                shared_addresses=[],
                options={},
                labels={},
                hosts=[],
                containers={},
            )
            for number, name in enumerate(self.networks, 1)
        ]

    def host_views(self) -> dict[str, HostView | str]:
        """What the other hosts tell."""
        return {
            name_of(host): "has not answered within 3 s"
            if host in self.silent
            else with_traffic(host_view(self.report(host)), self.traffic(host))
            for host in self._reached[1:]
        }

    def report(self, host: int = 0) -> Report:
        """The report of one host."""
        others = [other for other in self._reached if other != host]
        relayed = [other for other in others if (min(host, other), max(host, other)) in self.relayed]
        report = Report(
            ready=True,
            version="0.4.0",
            router=RouterReport(
                encryption=self.encrypted,
                peer_discovery=True,
                name=name_of(host),
                nick_name=self.hosts[host],
                port=6783,
                peers=self._peers,
                unicast_routes=[UnicastRoute(dest=name_of(other), via=name_of(other)) for other in others],
                connections=[
                    *(self._connection(host, other) for other in others if other not in relayed),
                    *(self._lost_connection(host, other) for other in self.gone),
                ],
                direct_paths=[
                    DirectPathReport(
                        peer=name_of(other), nick_name=self.hosts[other], state="relayed", via=self.hosts[0]
                    )
                    for other in relayed
                ],
            ),
            ipam=self._ipam(),
            dns=DnsReport(domain=DOMAIN, address="10.99.0.2:53", ttl=1, entries=self._entries),
            containers=[
                ContainerReport(
                    container=box.id,
                    name=f"shop-{box.name}-1" if box.is_docker else "",
                    image=box.image,
                    allow=box.allow,
                    refused=box.refused,
                    addresses=[f"{box.address}/12"],
                    names=[self._domain_name(box)],
                )
                for box in self.boxes
                if box.host == host
            ],
        )
        return with_problems(report)

    def traffic(self, host: int = 0) -> HostTraffic:
        """The present traffic of one host: the less, the greater the sum of two numbers."""
        return HostTraffic(
            name=name_of(host),
            nickname=self.hosts[host],
            peers=[
                PeerTraffic(
                    name=name_of(other),
                    nickname=self.hosts[other],
                    sent_bytes=int(9e7 / 30.0 ** min(host + other, 9)),
                )
                for other in self._reached
                if other != host
            ],
        )

    def _ipam(self) -> IpamReport:
        part = (1 << 20) // len(self.hosts)
        return IpamReport(
            range="10.32.0.0/12",
            range_num_ips=1 << 20,
            default_subnet="10.32.0.0/12",
            entries=[
                IpamEntry(
                    token=str(IPv4Address("10.32.0.0") + host * part),
                    size=part,
                    peer=name_of(host),
                    nickname=nickname,
                    is_known_peer=host not in self.gone,
                    version=1,
                )
                for host, nickname in enumerate(self.hosts)
            ],
        )

    def _domain_name(self, box: Box) -> str:
        zone = f".{self.networks[box.network - 1]}" if box.network else ""
        return f"{'_unhealthy.' * box.unhealthy}{box.name}{zone}.{DOMAIN}"

    def _peer(self, host: int) -> PeerReport:
        return PeerReport(
            name=name_of(host),
            nick_name=self.hosts[host],
            uid=host,
            version=3,
            tulle_version="0.4.0",
            connections=[
                PeerConnection(
                    name=name_of(other),
                    nick_name=self.hosts[other],
                    address=f"192.0.2.{other % 250 + 1}:6783",
                    outbound=host < other,
                    established=True,
                )
                for other in self._reached
                if other != host
            ],
        )

    def _connection(self, host: int, other: int) -> ConnectionReport:
        return ConnectionReport(
            address=f"192.0.2.{other % 250 + 1}:6783",
            outbound=host < other,
            state="established",
            info="",
            peer=name_of(other),
            attrs=self._attrs(min(host, other), max(host, other)),
        )

    def _lost_connection(self, host: int, other: int) -> ConnectionReport:
        """The hosts do not notice the same."""
        reason = ("no route to host", "connection timed out")[host % 2]
        return ConnectionReport(
            address=f"192.0.2.{other % 250 + 1}:6783",
            outbound=True,
            state="retrying",
            info=f"{reason}, retry in {host % 9} s",
            reason=reason,
            failure=DialFailure.SILENT,
            peer=name_of(other),
        )

    def _attrs(self, one: int, other: int) -> ConnectionAttrs:
        rtt = round(0.2 + (one * 7 + other * 13 + one * other) % 40 / 50, 2)
        if (one, other) not in self.slow:
            loss = 0.3 if (one, other) in self.lossy else 0.0
            transport = "wireguard" if self.encrypted else "fastdp"
            return ConnectionAttrs(name=transport, encrypted=self.encrypted, mtu=1410, rtt=rtt, loss=loss)
        reason = "no heartbeat came back over UDP port 6784"
        return ConnectionAttrs(
            name="sleeve",
            mtu=1410,
            rtt=rtt + 1,
            loss=0.002,
            reason=f"fastdp: {reason}",
            transports=[
                TransportAttempt(name="fastdp", state="failed", reason=reason),
                TransportAttempt(name="sleeve", state="in use"),
            ],
        )


def name_of(host: int) -> str:
    """The name of a host in the mesh."""
    return f"02:00:00:00:{host // 256:02x}:{host % 256:02x}"


def _box(name: str, host: int, number: int, image: str, network: int = 0) -> Box:
    base = f"10.{network}.8.0" if network else f"10.{32 + 4 * host}.0.0"
    return Box(name, host, str(IPv4Address(base) + number), network, image)


def small(**options: object) -> Example:
    """Three hosts with a shop."""
    boxes = [
        _box("web", 0, 1, "nginx:1.27"),
        _box("cache", 0, 2, "redis:7"),
        _box("api", 1, 1, "shop/api:12"),
        _box("worker", 1, 2, "shop/worker:12"),
        _box("db", 2, 1, "postgres:17"),
        _box("mail", 2, 2, "postfix:3"),
        _box("build", 0, 1, "runner:5", 1),
        _box("registry", 2, 2, "registry:2", 1),
    ]
    return Example(["h1", "h2", "h3"], boxes, ["ci"], **options)  # type: ignore[arg-type]


SERVICES = ("web", "api", "db", "cache", "worker", "search", "mail", "queue", "auth", "cron")


def large(hosts: int = 100, containers: int = 2000) -> Example:
    """A data centre where two hosts are away, and one has a firewall that blocks the fast transport."""
    boxes = [
        _large_box(number, number * 7 % hosts, 0 if number % 3 else 1 + number // 3 % 6)
        for number in range(containers)
    ]
    return Example(
        [f"h{number}" for number in range(1, hosts + 1)],
        boxes,
        ["shop", "staging", "ci", "billing", "reports", "wiki"],
        gone=(40, 77),
        slow={(min(16, other), max(16, other)) for other in range(hosts) if other != 16},
        silent=(5,),
    )


def _large_box(number: int, host: int, network: int) -> Box:
    service = SERVICES[number % len(SERVICES)]
    base = IPv4Address(f"10.{network}.8.0" if network else "10.32.0.0")
    return Box(
        f"{service}-{number // 10 + 1}", host, str(base + number + 1), network, f"{service}:1.{number % 4}"
    )
