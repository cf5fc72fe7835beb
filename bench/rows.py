"""Turns the figures into the rows of the page's tables. A part without a result has no row."""

import statistics
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from bench.requirements import FAILURES, NOISE
from bench.results import NO_PARTITION, Figures
from bench.spread import Spread

_RATES = {
    "stream": ("throughput", 8, "Mbit/s"),
    "cubic": ("throughput with CUBIC", 8, "Mbit/s"),
    "bbr": ("with BBR", 8, "Mbit/s"),
    "round_trips": ("round trips", 1, "per second"),
    "connections": ("new connections", 1, "per second"),
}
"""By measure: its title, and the factor and unit of its absolute figures."""
_DNS_CASES = {"a container's name": "container names", "an external name": "external names"}
_CLUSTER = {
    "bytes": "{:,} bytes/s",
    "cpu_percent": "{:.2f} % of a core",
    "resident_mb": "{} MB of memory",
    "failover_s": "{:.1f} s after a host loses its network",
    "udp_failover_s": "{:.1f} s after UDP is blocked",
    "recovery_s": "{:.0f} s",
    "recovery_cpu_s": "{:.2f} s of CPU time per daemon",
}
_IDLE, _FAILOVER = ("bytes", "cpu_percent", "resident_mb"), ("failover_s", "udp_failover_s")
_RECOVERY = "recovery_s", "recovery_cpu_s"

Rates = Mapping[str, Mapping[str, Spread]]
"""A merged ``load.Comparison``."""


class Row(NamedTuple):
    case: str
    result: str


def summary(figures: Figures) -> Iterator[Row]:
    """The first row of these sections, which is their most realistic case."""
    sections = encrypted, sleeve, relay, unencrypted, published_ports, dns, compose, failover, cluster_size
    for section in sections:
        yield from islice(section(figures), 1)


def bare_wire(figures: Figures) -> Iterator[Row]:
    if wire := figures.get("bare_wire"):
        yield Row(
            "TCP across the WAN wire, without a tunnel",
            f"{wire['megabits']:.0f} Mbit/s, round trip {wire['round_trip_ms']:.1f} ms; the wire takes"
            f" {wire['cpu_percent']:.0f} % of a core",
        )
        yield Row("The same with ten times the rate limit", f"{wire['headroom_megabits']:.0f} Mbit/s")


def encrypted(figures: Figures) -> Iterator[Row]:
    if wireguard := figures.get("wireguard"):
        is_real = not wireguard["emulated"]
        case = "Encrypted traffic" if is_real else "Encrypted traffic on an emulated CPU"
        yield _rates(f"{case}, against routing over WireGuard", wireguard["routed"], is_real)
        yield _rates(f"{case}, against WireGuard between the hosts themselves", wireguard["hosts"], is_real)


def sleeve(figures: Figures) -> Iterator[Row]:
    return _on_wires("`sleeve`", "wireguard-go", figures.get("sleeve_wan", {}), figures.get("sleeve"))


def kernel_relay(figures: Figures) -> Iterator[Row]:
    if ratios := figures.get("kernel_relay"):
        is_real = not ratios["emulated"]
        case = "A kernel relay" if is_real else "A kernel relay on an emulated CPU"
        rivals = {"nebula": "Nebula", "sleeve": "the relayed `sleeve` without GRO", "direct": "a direct path"}
        for rival, label in rivals.items():
            yield _rates(f"{case}, against {label}", ratios[rival], is_real)


def relay(figures: Figures) -> Iterator[Row]:
    wires = figures.get("relay", {})
    return _on_wires(
        "Relayed `sleeve` (varies with the CPU)", "Nebula", wires.get("wan", {}), wires.get("unlimited")
    )


def unencrypted(figures: Figures) -> Iterator[Row]:
    for wire, size in (("segmented", "1,500-byte"), ("offloaded", "64 KB")):
        if rates := figures.get("overlay", {}).get(wire):
            yield _rates(f"Unencrypted traffic in {size} packets, against Docker's overlay", rates)


def pods(figures: Figures) -> Iterator[Row]:
    if rates := figures.get("pods"):
        yield _rates("Unencrypted traffic between pods, against flannel's data path", rates)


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


def compose(figures: Figures) -> Iterator[Row]:
    result = figures.get("compose", {})
    for project in result.get("projects", ()):
        case = f"Compose with {project['services']} services"
        for host, place in (("creating", ""), ("joining", " on another host's network")):
            cells = [
                _ratio(command, times["ratio"], is_time=True) + _absolute(times, 1, "s")
                for command, times in project[host].items()
            ]
            yield Row(f"{case}{place}, against Docker's bridge", ", ".join(cells))
        costs = "{creating} ms, and {bridge} ms for a container on a bridge".format(**project["cpu_ms"])
        yield Row(f"{case}: the daemon's CPU time per started container", costs)
    for host in result.get("hosts", ()):
        count = int(host["containers"].median)
        yield Row(
            f"A daemon with {count} container{'s' * (count > 1)}",
            f"{host['cpu_percent']:.2f} % of a core while idle, {host['restart_s']:.1f} s for a restart",
        )


def docker_run(figures: Figures) -> Iterator[Row]:
    if start := figures.get("docker_run"):
        result = _ratio("duration", start["ratio"], is_time=True) + _absolute(start, 1000, "ms")
        yield Row("`docker run`, against Docker's bridge", result)


def partitions(figures: Figures) -> Iterator[Row]:
    for part, rival in (("swarm_partitions", "Swarm"), ("etcd_partitions", "etcd")):
        for situation, systems in figures.get(part, {}).items():
            if situation != NO_PARTITION:
                ours, theirs = (successes({situation: systems}, system) for system in ("tulle", "rival"))
                case = situation.replace(" | ", ", cut off from ")
                yield Row(f"{rival}: {case}", f"tulle {ours}, {rival} {theirs}")
    if swarm := figures.get("swarm_partitions"):
        result = f"tulle {intact(swarm, 'tulle')}, Swarm {intact(swarm, 'rival')}"
        yield Row("Containers that are reachable and have unique addresses afterwards", result)


def failover(figures: Figures) -> Iterator[Row]:
    for part, condition in (
        ("wan_failover", "encrypted and with a round trip of 30 ms"),
        ("failover", "unencrypted and without delay"),
    ):
        if events := figures.get(part):
            times = _samples(events, failures=True)
            result = f"median {statistics.median(times):.1f} s, worst {max(times):.1f} s"
            yield Row(f"Failover of names, ports and gateways, {condition}", result)
            seconds = max(_samples(events, failures=False))
            result = f"for {seconds:.2f} s" if seconds else "none"
            yield Row(f"Needless failover after a harmless event, {condition}", result)


def cluster_size(figures: Figures) -> Iterator[Row]:
    if cluster := figures.get("cluster"):
        yield _idle(cluster["small"])
        yield _idle(cluster["medium"])
        yield _cluster_row("Failover", cluster["medium"], _FAILOVER)
        yield from _recovery(cluster["medium"])
    if large := figures.get("large_cluster"):
        yield _idle(large)
        yield _cluster_row("Failover", large, _FAILOVER)
        yield from _recovery(large)


def successes(
    situations: Mapping[str, Any], system: str, keys: tuple[str, str] = ("succeeded", "tried")
) -> str:
    """Of all partitions and runs together, as "12 of 24"."""
    counts = [systems[system] for situation, systems in situations.items() if situation != NO_PARTITION]
    succeeded, tried = (sum(sum(count[key].values) for count in counts) for key in keys)
    return f"{succeeded} of {tried}"


def intact(situations: Mapping[str, Any], system: str) -> str:
    """The containers that were reachable and had unique addresses after the partitions, in the same form."""
    return successes(situations, system, ("intact", "running"))


def _on_wires(subject: str, rival: str, wan: Mapping[str, Rates], unlimited: Rates | None) -> Iterator[Row]:
    for loss in sorted(wan, key=float, reverse=True):
        yield _rates(f"{subject} on the WAN wire with {loss} % loss, against {rival}", wan[loss])
    if unlimited:
        yield _rates(f"{subject} in 1,500-byte packets without a limit, against {rival}", unlimited)


def _rates(case: str, rates: Rates, with_absolute: bool = True) -> Row:
    cells = [
        _ratio(title, rates[measure]["ratio"]) + (_absolute(rates[measure], *unit) if with_absolute else "")
        for measure, (title, *unit) in _RATES.items()
        if measure in rates
    ]
    return Row(case, ", ".join(cells))


def _ratios(case: str, ratios: Mapping[str, Spread], are_times: bool = False) -> Row:
    return Row(case, ", ".join(_ratio(title, ratio, are_times) for title, ratio in ratios.items()))


def _ratio(title: str, ratio: Spread, is_time: bool = False) -> str:
    loss = round(ratio.median - 1 if is_time else 1 - ratio.median, 2)
    figure = f"{ratio:.2f}× as long" if is_time else f"{ratio:.2f}×"
    return f"{title} **{figure} (slower)**" if loss > NOISE else f"{title} {figure}"


def _absolute(found: Mapping[str, Spread], factor: float, unit: str) -> str:
    """Empty for a recording that has only the ratio."""
    if "tulle" not in found:
        return ""
    ours, theirs = (factor * found[side].median for side in ("tulle", "rival"))
    digits = 1 if min(ours, theirs) < 100 else 0
    return f" ({ours:,.{digits}f} against {theirs:,.{digits}f} {unit})"


def dns_ratios(result: Mapping[str, Any], measure: str) -> dict[str, Spread]:
    return {_DNS_CASES[row["case"]]: row["ratio"] for row in result["rows"] if row["measure"] == measure}


def _samples(events: Mapping[str, Mapping[str, list[Spread]]], failures: bool) -> list[float]:
    chosen = [clients for event, clients in events.items() if (event in FAILURES) == failures]
    rounds = [each for clients in chosen for samples in clients.values() for each in samples]
    return [seconds for each in rounds for seconds in each.values]


def _idle(size: Mapping[str, Spread]) -> Row:
    return _cluster_row("An idle host", size, _IDLE)


def _recovery(size: Mapping[str, Spread]) -> Iterator[Row]:
    if "recovery_s" in size:
        yield _cluster_row("Recovery from a 10 s outage of the underlay", size, _RECOVERY)


def _cluster_row(case: str, size: Mapping[str, Spread], keys: tuple[str, ...]) -> Row:
    cells = [_CLUSTER[key].format(size[key]) for key in keys if key in size]
    return Row(f"{case} in a cluster of {size['hosts']}", ", ".join(cells))
