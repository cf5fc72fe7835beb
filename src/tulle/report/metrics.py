"""Converts the status report to Prometheus metrics.

Metrics whose names begin with ``weave_`` keep Weave Net's names. In labels, ``carrier`` is the transport,
``peer`` a peer ID, and ``nickname`` a host name. A "shortcut" is a direct path.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from tulle.names.short_names import container_name
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.problems import Code
from tulle.report.ephemeral import ephemeral_hosts
from tulle.report.schema import (
    CONNECTION_STATES,
    DIRECT_PATH_STATES,
    ConnectionReport,
    DirectPathReport,
    DnsReport,
    IpamReport,
    Report,
    Traffic,
    nicknames,
)
from tulle.report.shares import shares

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_FASTDP = "fastdp"


class _Snapshot(Collector):
    """A collector for ``prometheus_client`` that returns metrics which are already computed."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = list(metrics)

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def exposition(report: Report) -> bytes:
    """The report's metrics and the process's own, in Prometheus' text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Snapshot(metrics(report)))
    ProcessCollector(registry=registry)
    return generate_latest(registry)


def metrics(report: Report) -> Iterator[Metric]:
    yield from _mesh(report)
    yield from _connections(report)
    yield from _direct_paths(report.router.direct_paths)
    idle_peers = len(report.router.idle_peers)
    yield _gauge(
        "tulle_idle_peers", "Reachable hosts that get a connection when there is traffic.", idle_peers
    )
    yield _gauge(
        "tulle_overload_delay_seconds",
        "How much a lack of CPU time delays gossip on this host: 0 to 5.",
        report.router.overload_delay,
    )
    yield from _container_traffic(report)
    yield _refused(report)
    yield _denied(report)
    if report.ipam is not None:
        yield from _ipam(report, report.ipam)
    if report.dns is not None:
        yield from _dns(report, report.dns)
    attached = [container for container in report.containers if container.container != EXPOSED_HOST]
    yield _gauge("tulle_containers", "Containers attached on this host.", len(attached))
    yield _gauge("tulle_unapplied", "Labels and settings that are not in effect.", len(report.unapplied))
    repairs = CounterMetricFamily(
        "tulle_repairs", "Objects that other software changed, and tulle restored.", labels=["kind"]
    )
    for kind, count in sorted(report.repairs.items()):
        repairs.add_metric([kind], count)
    yield repairs
    yield _gauge("tulle_problems", "Problems that `tulle status` lists.", len(report.problems))
    yield _problems_by_code(report)


def _problems_by_code(report: Report) -> Metric:
    family = GaugeMetricFamily("tulle_problem", "Current problems, by code.", labels=["code", "severity"])
    counts = Counter((problem.code, problem.severity) for problem in report.problems)
    for labels, count in sorted(counts.items()):
        family.add_metric(labels, count)
    return family


def _mesh(report: Report) -> Iterator[Metric]:
    router = report.router
    yield InfoMetricFamily(
        "tulle",
        "Identity of this daemon.",
        value={"version": report.version, "name": router.name, "nickname": router.nick_name},
    )
    yield _gauge("tulle_ready", "1 when the daemon serves requests.", int(report.ready))
    yield _gauge("tulle_peers", "Known hosts, including this host.", len(router.peers))
    groups = {group for interest in router.multicast_interests for group in interest.groups}
    yield _gauge("tulle_multicast_groups", "Multicast groups with members on any host.", len(groups))
    yield _gauge("tulle_targets", "Peers that this host was told to connect to.", len(router.targets))
    links = Counter(link.established for peer in router.peers for link in peer.connections)
    family = GaugeMetricFamily(
        "tulle_topology_connections", "Connections in the cluster, counted per direction.", labels=["state"]
    )
    family.add_metric(["established"], links[True])
    family.add_metric(["pending"], links[False])
    yield family
    yield _counter(
        "weave_connection_terminations",
        "Connections of this host that have ended.",
        router.termination_count,
    )
    yield _gauge("weave_flows", "MAC addresses that the data path forwards to.", router.mac_count)
    changes = CounterMetricFamily(
        "tulle_carrier_changes",
        "Times that a connection changed to this transport.",
        labels=["carrier"],
    )
    for transport, value in sorted(router.transport_changes.items()):
        changes.add_metric([transport], value)
    yield changes
    for key, value in sorted(router.counters.items()):
        yield _counter(f"tulle_{key}", f"Counter {key} of the router.", value)


def _connections(report: Report) -> Iterator[Metric]:
    connections = report.router.connections
    family = GaugeMetricFamily(
        "weave_connections", "Connections of this host.", labels=["state", "type", "encryption"]
    )
    kinds = Counter((link.state, link.attrs.name or "unknown", link.attrs.encrypted) for link in connections)
    transports = {_FASTDP, *(transport for _, transport, _ in kinds)}
    for state in dict.fromkeys([*CONNECTION_STATES, *(state for state, _, _ in kinds)]):
        for transport in sorted(transports):
            family.add_metric([state, transport, "yes"], kinds[state, transport, True])
            family.add_metric([state, transport, ""], kinds[state, transport, False])
    yield family
    # Ephemeral hosts are expected to vanish, so a failed connection to one must not raise an alert.
    ephemeral = ephemeral_hosts(report)
    links = [link for link in connections if link.state == "established" or link.peer not in ephemeral]
    yield from _each_connection(report, list(_by_peer(links).values()))


def _unreachable_hosts(report: Report) -> set[str]:
    code = str(Code.HOST_UNREACHABLE)
    return {host for problem in report.problems if problem.code == code for host in problem.hosts}


def _by_peer(found: Iterable[ConnectionReport]) -> dict[str, ConnectionReport]:
    """The best connection to each known peer. Prometheus would reject two samples with the same labels."""
    worst_first = sorted(found, key=lambda link: (link.state == "established", link.state == "pending"))
    return {link.peer: link for link in worst_first if link.peer}


def _each_connection(report: Report, links: list[ConnectionReport]) -> Iterator[Metric]:
    known = nicknames(report)  # host names by peer ID
    labels = ["peer", "nickname", "carrier"]

    def family(name: str, text: str, values: Iterable[float | None]) -> GaugeMetricFamily:
        """``values`` has one value for each of ``links``; None: no sample."""
        gauge = GaugeMetricFamily(name, text, labels=labels)
        for link, value in zip(links, values, strict=True):
            if value is not None:
                gauge.add_metric([link.peer, known.get(link.peer, ""), link.attrs.name], value)
        return gauge

    established = family(
        "tulle_connection_established",
        "1 while packets reach the peer; 0 if the connection has failed or the host is unreachable.",
        [int(link.state == "established") for link in links],
    )
    # Unreachable hosts need a 0 too. If such a host had dialled this host, no failed connection may be left.
    for peer in sorted(_unreachable_hosts(report) - {link.peer for link in links}):
        established.add_metric([peer, known.get(peer, ""), ""], 0)
    yield established
    yield family(
        "tulle_connection_degraded",
        "1 when a better transport should be in use and is not.",
        [int(link.attrs.degraded) for link in links],
    )
    yield family(
        "tulle_connection_mtu_bytes",
        "Largest container packet that reaches the peer unfragmented.",
        [link.attrs.mtu for link in links],
    )
    yield family(
        "tulle_connection_path_mtu_bytes",
        "Underlay MTU, if the transport in use knows it.",
        [link.attrs.path_mtu for link in links],
    )
    yield family(
        "tulle_connection_loss_ratio",
        "Share of packets to the peer that the underlay loses.",
        [link.attrs.loss for link in links],
    )
    yield family(
        "tulle_connection_rtt_seconds",
        "Round-trip time over the transport in use.",
        [None if link.attrs.rtt is None else link.attrs.rtt / 1000 for link in links],
    )
    paths: list[ConnectionReport | DirectPathReport] = [*links, *report.router.direct_paths]
    counted = [
        ([path.peer, known.get(path.peer, "")], path.traffic) for path in paths if path.traffic is not None
    ]
    yield from _traffic("connection", ["peer", "nickname"], counted, "over the connection")


def _direct_paths(direct_paths: Sequence[DirectPathReport]) -> Iterator[Metric]:
    states = Counter(direct_path.state for direct_path in direct_paths)
    counted = GaugeMetricFamily(
        "tulle_shortcuts", "Direct paths to hosts without a control connection, by state.", labels=["state"]
    )
    for state in DIRECT_PATH_STATES:
        counted.add_metric([state], states[state])
    yield counted
    labels = ["peer", "nickname"]
    direct = GaugeMetricFamily(
        "tulle_shortcut_direct",
        "1 while packets go directly to a host without a control connection.",
        labels=labels,
    )
    times = GaugeMetricFamily(
        "tulle_shortcut_rtt_seconds", "Round-trip time of the direct path.", labels=labels
    )
    for direct_path in direct_paths:
        who = [direct_path.peer, direct_path.nick_name]
        direct.add_metric(who, int(direct_path.state == "direct"))
        if direct_path.state == "direct" and direct_path.attrs.rtt is not None:
            times.add_metric(who, direct_path.attrs.rtt / 1000)
    yield direct
    yield times


def _container_traffic(report: Report) -> Iterator[Metric]:
    networks = [([totals.network], totals) for totals in report.network_traffic]
    yield from _traffic("network", ["network"], networks, "by this host's containers on a network")
    containers = [([each.container, each.name, each.network], each) for each in report.container_traffic]
    yield from _traffic("container", ["container", "name", "network"], containers, "by a container")


def _refused(report: Report) -> Metric:
    family = CounterMetricFamily(
        "tulle_container_refused_packets",
        "Packets that a container's allow rules have refused.",
        labels=["container", "name"],
    )
    domain = "" if report.dns is None else report.dns.domain
    names, sums = dict[str, str](), Counter[str]()  # by container, which has a row for each of its networks
    for container in report.containers:
        if container.allow is not None:
            name = container_name(container.container, container.name, container.names, domain)
            names.setdefault(container.container, name)
            sums[container.container] += container.refused
    for ident, name in names.items():
        family.add_metric([ident, name], sums[ident])
    return family


def _denied(report: Report) -> Metric:
    family = CounterMetricFamily(
        "tulle_pod_denied_packets",
        "Packets that network policies have dropped, by the namespace of the isolated pod.",
        labels=["pod_namespace", "direction"],  # Prometheus sets `namespace` to the daemon's own
    )
    for denied in report.denied_packets:
        family.add_metric([denied.namespace, denied.direction], denied.packets)
    return family


def _traffic(
    what: str, labels: list[str], counted: Sequence[tuple[list[str], Traffic]], text: str
) -> Iterator[Metric]:
    """The four counters of sent and received packets and bytes, such as ``tulle_{what}_sent_bytes``.

    ``counted`` has, for each sample, the values of ``labels`` and the traffic. ``text`` ends the help text.
    """
    for unit in ("packets", "bytes"):
        for direction in ("sent", "received"):
            family = CounterMetricFamily(
                f"tulle_{what}_{direction}_{unit}", f"Overlay {unit} {direction} {text}.", labels=labels
            )
            for values, traffic in counted:
                family.add_metric(values, getattr(traffic, f"{direction}_{unit}"))
            yield family


def _ipam(report: Report, ipam: IpamReport) -> Iterator[Metric]:
    used = GaugeMetricFamily("weave_ips", "Addresses in use on this host.", labels=["state"])
    used.add_metric(["local-used"], ipam.active_ips)
    yield used
    yield _gauge("weave_max_ips", "Size of the address range.", ipam.range_num_ips)
    owners = shares(report)
    ephemeral = ephemeral_hosts(report)
    lost = [share for share in owners if not share.reachable and share.peer not in ephemeral]
    percent = sum(share.addresses for share in lost) * 100 / max(ipam.range_num_ips, 1)
    yield _gauge("weave_ipam_unreachable_count", "Unreachable hosts that own addresses.", len(lost))
    yield _gauge(
        "weave_ipam_unreachable_percentage", "Percentage of IP addresses owned by unreachable hosts.", percent
    )
    yield _gauge(
        "weave_ipam_pending_allocates",
        "Requests that wait for any free address.",
        len(ipam.pending_allocates),
    )
    yield _gauge(
        "weave_ipam_pending_claims", "Requests that wait for a specific address.", len(ipam.pending_claims)
    )
    yield _gauge("tulle_ipam_ready", "1 after the IPAM bootstrap.", int(bool(ipam.entries)))
    own = sum(share.addresses for share in owners if share.peer == report.router.name)
    yield _gauge("tulle_ipam_owned_ips", "Addresses that this host owns.", own)
    yield _gauge(
        "tulle_ipam_conflicts", "Addresses in use here that belong to another host.", len(ipam.conflicts)
    )


def _dns(report: Report, dns: DnsReport) -> Iterator[Metric]:
    live = [entry for entry in dns.entries if not entry.tombstone]
    own = sum(1 for entry in live if entry.origin == report.router.name)
    yield _gauge("weave_dns_entries", "DNS records of this host.", own)
    yield _gauge("tulle_dns_entries", "DNS records of all hosts.", len(live))


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)
