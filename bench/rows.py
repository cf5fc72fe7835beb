"""Turns the figures into the rows of the page's tables. A part without a result has no row."""

import statistics
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from bench.requirements import FAILURES, NOISE
from bench.results import NO_PARTITION, Figures

_RATES = {"stream": "throughput", "round_trips": "round trips", "connections": "new connections"}
_DNS_CASES = {"a container's name": "container names", "an external name": "external names"}
_CLUSTER = {
    "bytes": "{:,} bytes/s",
    "cpu_percent": "{:.2f} % of a core",
    "resident_mb": "{} MB of memory",
    "failover_s": "{:.1f} s after a host loses its network",
    "udp_failover_s": "{:.1f} s after UDP is blocked",
    "recovery_s": "{:.0f} s",
}
_IDLE, _FAILOVER = ("bytes", "cpu_percent", "resident_mb"), ("failover_s", "udp_failover_s")


class Row(NamedTuple):
    case: str
    result: str


def summary(figures: Figures) -> Iterator[Row]:
    """The first row of these sections, which is their most realistic case."""
    for section in (encrypted, unencrypted, published_ports, dns, docker_run, failover, cluster_size):
        yield from islice(section(figures), 1)


def encrypted(figures: Figures) -> Iterator[Row]:
    if wireguard := figures.get("wireguard"):
        case = "Encrypted traffic on an emulated CPU" if wireguard["emulated"] else "Encrypted traffic"
        yield _rates(f"{case}, against routing over WireGuard", wireguard["routed"])
        yield _rates(f"{case}, against WireGuard between the hosts themselves", wireguard["hosts"])


def sleeve(figures: Figures) -> Iterator[Row]:
    if rates := figures.get("sleeve"):
        yield _rates("`sleeve` on a lossless wire with 64 KB packets, against wireguard-go", rates)


def unencrypted(figures: Figures) -> Iterator[Row]:
    for wire, size in (("segmented", "1,500-byte"), ("offloaded", "64 KB")):
        if rates := figures.get("overlay", {}).get(wire):
            yield _rates(f"Unencrypted traffic in {size} packets, against Docker's overlay", rates)
    if pods := figures.get("pods"):
        yield _rates("Unencrypted traffic between pods, against flannel's data path", pods)


def published_ports(figures: Figures) -> Iterator[Row]:
    if published := figures.get("published"):
        case = "A published port on the container's host, against `-p`"
        yield _rates(case, published["user_defined"])
        yield _rates(f"{case} on the default bridge", published["default_bridge"])
        yield _rates("A published port through another host, against DNAT to a VXLAN", published["dnat"])


def host_traffic(figures: Figures) -> Iterator[Row]:
    if setups := figures.get("host_traffic"):
        yield _rates("A host's own traffic, against hosts without tulle", setups["containers"])
        yield _rates(
            "A host's own traffic, if it has a published port and is a gateway", setups["forwarding"]
        )


def dns(figures: Figures) -> Iterator[Row]:
    if result := figures.get("dns_in_containers"):
        yield _ratios("DNS queries per second, against Docker's bridge", dns_ratios(result, "queries/s"))
        yield _ratios(
            "DNS latency, against Docker's bridge", dns_ratios(result, "latency, us"), are_times=True
        )
        for measure, title in (("queries/s", "Queries per second"), ("latency, us", "Latency in µs")):
            cells = [
                f"{_DNS_CASES[row['case']]} {row['tulle']:,} (bridge: {row['bridge']:,})"
                for row in result["rows"]
                if row["measure"] == measure
            ]
            yield Row(title, ", ".join(cells))
        tulle, bridge = result["lost in a burst"]
        case = f"Failed queries in a burst of {result['burst']} to a server that takes a second"
        yield Row(case, f"{tulle}, and {bridge} on Docker's bridge")


def docker_run(figures: Figures) -> Iterator[Row]:
    if start := figures.get("docker_run"):
        yield _ratios("`docker run`, against Docker's bridge", {"duration": start["ratio"]}, are_times=True)


def partitions(figures: Figures) -> Iterator[Row]:
    for part, rival in (("swarm_partitions", "Swarm"), ("etcd_partitions", "etcd")):
        for situation, systems in figures.get(part, {}).items():
            if situation != NO_PARTITION:
                ours, theirs = (successes({situation: systems}, system) for system in ("tulle", "rival"))
                case = situation.replace(" | ", ", cut off from ")
                yield Row(f"{rival}: {case}", f"tulle {ours}, {rival} {theirs}")


def failover(figures: Figures) -> Iterator[Row]:
    if events := figures.get("failover"):
        times = _samples(events, failures=True)
        result = f"median {statistics.median(times):.1f} s, worst {max(times):.1f} s"
        yield Row("Failover of names, ports and gateways, unencrypted and without delay", result)
        seconds = max(_samples(events, failures=False))
        yield Row("Needless failover after a harmless event", f"for {seconds:.2f} s" if seconds else "none")


def cluster_size(figures: Figures) -> Iterator[Row]:
    if cluster := figures.get("cluster"):
        yield _idle(cluster["small"])
        yield _idle(cluster["medium"])
        yield _cluster_row("Failover", cluster["medium"], _FAILOVER)
    if large := figures.get("large_cluster"):
        yield _idle(large)
        yield _cluster_row("Failover", large, _FAILOVER)
        yield _cluster_row("Recovery from a 10 s outage of the underlay", large, ("recovery_s",))


def successes(situations: Mapping[str, Any], system: str) -> str:
    """Of all partitions together, as "12 of 24"."""
    counts = [systems[system] for situation, systems in situations.items() if situation != NO_PARTITION]
    return f"{sum(count['succeeded'] for count in counts)} of {sum(count['tried'] for count in counts)}"


def _rates(case: str, ratios: Mapping[str, float]) -> Row:
    return _ratios(case, {_RATES[measure]: ratio for measure, ratio in ratios.items()})


def _ratios(case: str, ratios: Mapping[str, float], are_times: bool = False) -> Row:
    cells = []
    for measure, ratio in ratios.items():
        loss = round(ratio - 1 if are_times else 1 - ratio, 2)
        figure = f"{ratio:.2f}× as long" if are_times else f"{ratio:.2f}×"
        cells.append(f"{measure} **{figure} (slower)**" if loss > NOISE else f"{measure} {figure}")
    return Row(case, ", ".join(cells))


def dns_ratios(result: Mapping[str, Any], measure: str) -> dict[str, float]:
    return {_DNS_CASES[row["case"]]: row["ratio"] for row in result["rows"] if row["measure"] == measure}


def _samples(events: Mapping[str, Mapping[str, list[float]]], failures: bool) -> list[float]:
    chosen = [clients for event, clients in events.items() if (event in FAILURES) == failures]
    return [seconds for clients in chosen for samples in clients.values() for seconds in samples]


def _idle(size: Mapping[str, float]) -> Row:
    return _cluster_row("An idle host", size, _IDLE)


def _cluster_row(case: str, size: Mapping[str, float], keys: tuple[str, ...]) -> Row:
    cells = [_CLUSTER[key].format(size[key]) for key in keys if key in size]
    return Row(f"{case} in a cluster of {size['hosts']}", ", ".join(cells))
