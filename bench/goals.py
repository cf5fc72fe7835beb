"""What is promised of each part, and whether the figures keep it."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

HOST_TRAFFIC_GOALS = {"with containers": 0.95, "with a published port and a gateway": 0.90}


class Line(NamedTuple):
    """One promise: what was measured, the figure, the goal in words, and whether it was met."""

    what: str
    figure: str
    goal: str
    met: bool


def _at_most(what: str, figure: float, limit: float) -> Line:
    return Line(what, f"{figure:.2f}", f"at most {limit:g}", figure <= limit)


def _at_least(what: str, figure: float, limit: float) -> Line:
    return Line(what, f"{figure:.2f}", f"at least {limit:g}", figure >= limit)


def _idle(result: Any) -> list[Line]:
    return [
        _at_most("`tulle launch` until it responds, seconds", result["ready_s"], 1.5),
        _at_most("CPU time until it responds, against the first released version", result["launch_ratio"], 1),
        _at_most(
            f"a restart with 100 containers, {result['restart_s']:.1f} s, against that version",
            result["restart_s"] / result["restart_released_s"],
            1,
        ),
    ]


def _install(result: Any) -> list[Line]:
    lines = [_at_most("size of the Debian package, MB", result["package_mb"], 40)]
    for release, figures in result["releases"].items():
        what = f"{release}: from the package file to a ping by name between containers on two hosts, seconds"
        lines.append(_at_most(what, figures["ping_s"], 60))
        lines.append(_at_most(f"{release}: `tulle status`, seconds", figures["status_s"], 0.15))
        if "add_s" in figures:
            what = f"{release}: `tulle host add` on a fresh system until a ping by name, seconds"
            lines.append(_at_most(what, figures["add_s"], 30))
    return lines


def _allocate(result: Any) -> list[Line]:
    few, many = result["per_second_100_held"], result["per_second_5000_held"]
    what = f"addresses allocated over the API: {many:,.0f}/s with 5,000 in use against {few:,.0f}/s with 100"
    return [_at_least(what, result["ratio"], 0.8)]


def _attach(result: Any) -> list[Line]:
    many, few = result["many"], result["few"]
    return [
        _at_most(
            f"`POST /{what}` with {many:,.0f} containers on the host, median {result[what]:.1f} ms, against"
            " `ip -batch` doing the same",
            result[ratio],
            limit,
        )
        for what, ratio, limit in (("attach", "ratio", 1.3), ("detach", "detach_ratio", 1.5))
    ] + [
        _at_most(f"`POST /{what}` with {many:,.0f} containers against {few:,.0f}", result[growth], 1.2)
        for what, growth in (("attach", "growth"), ("detach", "detach_growth"))
    ]


def _plugins(result: Any) -> list[Line]:
    add, start = (f"median {result[key]:.0f} ms" for key in ("add", "podman"))
    return [
        _at_most(
            f"CNI `ADD`, {add}, against the plugin `bridge` with `host-local`", result["add_ratio"], 1.5
        ),
        _at_most(f"`podman run --rm`, {start}, against its own bridge", result["podman_ratio"], 1.15),
    ]


def _dns(result: Any) -> list[Line]:
    return [
        _at_least(
            f"DNS, {row['case']}, {row['names']:,} names: {row['tulle_qps']:,.0f}/s against dnsmasq",
            row["ratio"],
            1.0,
        )
        for row in result["rows"]
    ] + [
        _at_least(f"DNS in a container, {row['case']}: queries/s against Docker's bridge", row["ratio"], 0.8)
        for row in result.get("containers", {}).get("rows", ())
        if row["measure"] == "queries/s"
    ]


_AGAINST_VXLAN = {"TCP throughput": 1.5, "round trips per second": 1.55, "new connections per second": 1.6}


def _fast_path(result: Any) -> list[Line]:
    figures, stream = result["figures"], "TCP throughput"
    ours, relayed = figures["plain"]["tulle"], figures["plain"]["tulle, over a relay"]
    of_hosts = figures["hosts"]["with the programs"]["round trips per second"]
    return [
        *(
            _at_least(f"{measure} against a VXLAN with a bridge", ours[measure], goal)
            for measure, goal in _AGAINST_VXLAN.items()
        ),
        _at_least(
            f"{stream} of 1,500-byte packets against the same", figures["segmented"]["tulle"][stream], 1
        ),
        _at_least(f"{stream} over a relay against a direct connection", relayed[stream] / ours[stream], 0.8),
        _at_most("cost of the uplink's programs for the hosts' own round trips, %", 100 * (1 - of_hosts), 1),
    ]


def _published(result: Any) -> list[Line]:
    return [_at_least(title, figure["ratio"], 1) for title, figure in result["figures"].items()]


def _host_traffic(result: Any) -> list[Line]:
    return [
        _at_least(f"hosts {setup}, against hosts without tulle: {measure}", ratio, goal)
        for setup, goal in HOST_TRAFFIC_GOALS.items()
        for measure, ratio in result["figures"][setup].items()
    ]


def _wireguard(result: Any) -> list[Line]:
    return [
        _at_least(f"{measure} against a manual VXLAN over WireGuard", figure["ratio"], 1.05)
        for measure, figure in result["figures"].items()
        if measure in _AGAINST_VXLAN
    ]


def _lines(result: Any) -> list[Line]:
    """Of parts that compare with their goals by themselves."""
    return [Line(*line) for line in result["lines"]]


def _quorum(result: Any) -> list[Line]:
    ours = [row for row in result["rows"] if row["system"] == "tulle"]
    share = sum(row["succeeded"] for row in ours) / sum(row["tried"] for row in ours)
    return [_at_least("operations that succeed on every side of every partition, share", share, 1)]


def _failover(result: Any) -> list[Line]:
    worst = {event: max(map(max, clients.values())) for event, clients in result.items()}
    return [
        _at_most(f"slowest failover after the event `{event}`, seconds", seconds, 2.5)
        if event in ("power", "udp")
        else _at_most(f"needless failover after the harmless event `{event}`, seconds", seconds, 0)
        for event, seconds in worst.items()
    ]


def _map(result: Any) -> list[Line]:
    size = f"the page with {result['hosts']} hosts and {result['containers']:,} containers"
    return [
        _at_most(f"{size} can be used after seconds", result["usable_s"], 1),
        _at_most("its size, kB", result["kilobytes"], 300),
        _at_most("processor time of the daemon while it is open, % of a core", result["cpu_percent"], 2),
    ]


def _trace(result: Any) -> list[Line]:
    healthy = result["healthy"]
    slowest = max(result, key=result.__getitem__)
    return [
        _at_most("`tulle trace` when all is well, seconds", healthy, 2),
        _at_most(f"`tulle trace` with a fault ({slowest.replace('_', ' ')}), seconds", result[slowest], 6),
    ]


def _cluster_size(setup: str, rows: Any, overhead: float = 1.0) -> list[Line]:
    """``overhead``: the factor by which this transport may send more."""
    lines = []
    for row in rows:
        where = f"{setup}, {row['hosts']} hosts"
        lines += [
            _at_most(f"{where}: {what}", *goal) for what, *goal in _goals_at_size(row, rows[0], overhead)
        ]
        if "stopped" in row:
            lines.append(Line(f"{where}: the remaining events", row["stopped"], "are measured", False))
    return lines


def _join_cost(result: Any) -> list[Line]:
    small, large = result["100"], result["1000"]
    return [
        _at_most(
            f"a simulated {event}, 1,000 hosts against 100: {name}", large[event][key] / small[event][key], 3
        )
        for event in ("join", "failure")
        for key, name in (("messages", "messages"), ("bytes", "bytes"), ("cpu_ms", "CPU time"))
    ]


def _goals_at_size(row: Any, smallest: Any, overhead: float) -> Iterator[tuple[str, float, float]]:
    idle = row.get("idle", {})
    if "converged_s" in row:
        yield "start until converged, s", row["converged_s"], 600
    idle_budget = overhead * (1000 if row["hosts"] <= 20 else 1500)
    if idle:
        yield "bytes/s of an idle host", idle["bytes"], idle_budget
    if "tenth_gone" in row:
        yield "bytes/s with a tenth of the hosts gone", row["tenth_gone"]["bytes"], idle_budget
    if "cpu_percent" in idle and row is not smallest:
        yield "idle CPU time against 4 hosts", idle["cpu_percent"] / smallest["idle"]["cpu_percent"], 2
    if "udp_failover" in row:
        yield "failover, s", max(row["failover"]["seconds"], row["udp_failover"]["seconds"]), 2.5
    if "third_failover" in row:
        yield "failover of a third, s", row["third_failover"]["seconds"], 5
    if "outage" in row:
        yield "recovery after an outage of 10 s, s", row["outage"]["recovered_s"], 15
    if "long_outage" in row:
        yield "packets/s during an outage of a minute", row["long_outage"]["packets"], 60
    if "lost_in_restarts" in row:
        yield "pings lost while the daemons at both ends restart", row["lost_in_restarts"], 0
    for name, beside in row.get("slow_host", {}).items():
        cost = max(beside[figure] / idle[figure] for figure in ("cpu_percent", "packets"))
        yield f"one daemon {name}, the others' CPU time or packets against idle", cost, 2
        yield f"one daemon {name}, healthy hosts failed over", beside["healthy_failed_over"], 0


def _scale(result: Any) -> list[Line]:
    largest = result["sizes"][-1]
    peers, megabytes = f"{largest['peers']:,}", largest["one"]["memory_bytes"] / 1e6
    return [
        _at_most(f"{peers} simulated peers: one state after a cold start, seconds", largest["cold_s"], 10),
        _at_most(f"{peers} simulated peers, idle: kB/s for each", largest["idle_bytes"] / 60 / 1e3, 2),
        _at_most(f"{peers} simulated peers, 10,000 names: memory of one, MB", megabytes, 100),
        _at_least("simulated events per second, thousands", result["bare_events_per_s"] / 1e3, 100),
    ]


TOPICS = {
    "Installation and daemon": ("install", "idle", "previous"),
    "Containers, Docker and addresses": ("allocate", "attach", "docker", "docker_partitions", "plugins"),
    "DNS": ("dns",),
    "Traffic by `fastdp`, between containers": (
        "fast_path",
        "networks",
        "rules",
        "traffic",
        "published",
    ),
    "A host's own traffic": ("host_traffic",),
    "Traffic by `wireguard`": ("wireguard",),
    "Traffic by `sleeve`": ("sleeve",),
    "Kubernetes": ("kubernetes",),
    "Cluster size": (
        "cluster_fastdp",
        "cluster_sleeve",
        "cluster_wireguard",
        "cluster_simulated",
        "join_cost",
    ),
    "Clusters": ("failover", "quorum", "scale", "map", "trace"),
}
"""The parts in the order of the page."""

GOALS: dict[str, Callable[[Any], list[Line]]] = {
    "install": _install,
    "idle": _idle,
    "previous": _lines,
    "allocate": _allocate,
    "attach": _attach,
    "plugins": _plugins,
    "dns": _dns,
    "fast_path": _fast_path,
    "sleeve": _lines,
    "networks": _lines,
    "rules": _lines,
    "traffic": _lines,
    "published": _published,
    "host_traffic": _host_traffic,
    "wireguard": _wireguard,
    "docker": _lines,
    "docker_partitions": _lines,
    "kubernetes": _lines,
    "failover": _failover,
    "quorum": _quorum,
    "scale": _scale,
    "cluster_fastdp": partial(_cluster_size, "`fastdp`"),
    "cluster_sleeve": partial(_cluster_size, "`sleeve`"),
    "cluster_wireguard": partial(_cluster_size, "`wireguard`", overhead=1.5),
    "cluster_simulated": partial(_cluster_size, "simulated"),
    "join_cost": _join_cost,
    "map": _map,
    "trace": _trace,
}
