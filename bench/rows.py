"""Turns the figures into the rows of the page's tables. A part without a result has no row."""

import statistics
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from bench.requirements import BESIDE_STARTS, CPU, FAILURES, LATENCY, MANY_NAMES, NOISE, RATE
from bench.results import NO_PARTITION, Figures
from bench.spread import Spread

_RATES = {
    "stream": ("Throughput", 8, " Mbit/s"),
    "cubic": ("Throughput", 8, " Mbit/s"),
    "bbr": ("Throughput with BBR", 8, " Mbit/s"),
    "round_trips": ("Round trips", 1, "/s"),
    "connections": ("New connections", 1, "/s"),
}
"""By measure: its title, and the factor and unit of its absolute figures."""
_ONE_HOST = {
    "containers": "Between two containers",
    "egress": "From a container to another machine",
    "ports": "From another machine to `ports:`",
    "loopback": "The host's loopback",
    "bystander_containers": "Bystander: between two containers",
    "bystander_egress": "Bystander: to another machine",
    "bystander_ports": "Bystander: from another machine to `ports:`",
}
_APPLICATIONS = {
    "redis": "Redis",
    "postgresql": "PostgreSQL",
    "nginx": "nginx",
    "nginx_connections": "nginx, new connections",
}
_DNS_CASES = {
    "a container's name": "Container names",
    MANY_NAMES: "200 container names",
    BESIDE_STARTS: "The same, while a container starts every second",
    "glibc": "`getaddrinfo` of glibc",
    "musl": "`getaddrinfo` of musl",
    "an external name": "External names",
}
_NO_LISTINGS = "status", "trace"
"""The commands that are not compared with ``docker ps``."""
_COMPOSE_RIVALS = {"against_plugin": "a minimal plugin", "against_previous": "the previous release"}
_INSTALLATION = {
    "init": "`init`",
    "host add": "`host add`, of one host",
    "join": "`join`",
    "host upgrade": "`host upgrade`, of two hosts",
}
_PROJECT_COMMANDS = {
    "start": "`up`, starting all",
    "unchanged": "`up`, without a change",
    "listing": "`ls`",
    "move": "Downtime in `move`",
}
_CLUSTER = {
    "bytes": ("Idle traffic", "{:,} bytes/s"),
    "cpu_percent": ("Idle CPU", "{:.2f} %"),
    "resident_mb": ("Memory", "{} MB"),
    "failover_s": ("Failover", "{:.1f} s"),
    "udp_failover_s": ("Failover if UDP is blocked", "{:.1f} s"),
    "recovery_s": ("Recovery", "{:.0f} s"),
    "recovery_cpu_s": ("CPU time of the recovery", "{:.2f} s"),
}
_NETWORK_CHANGES = {"create": "Create a network", "remove": "Remove it"}

Rates = Mapping[str, Mapping[str, Spread]]
"""A merged ``load.Comparison``."""


class Row(NamedTuple):
    case: str
    cells: Mapping[str, str]
    """By the title of their column."""


def encrypted(figures: Figures) -> Iterator[Row]:
    if wireguard := figures.get("wireguard"):
        is_real = not wireguard["emulated"]
        yield _rates("Against routing over WireGuard", wireguard["routed"], is_real)
        yield _rates("Against WireGuard between the hosts themselves", wireguard["hosts"], is_real)


def sleeve(figures: Figures) -> Iterator[Row]:
    return _on_wires(figures.get("sleeve_wan", {}), figures.get("sleeve"))


def kernel_relay(figures: Figures) -> Iterator[Row]:
    if ratios := figures.get("kernel_relay"):
        rivals = {"nebula": "Nebula", "sleeve": "the relayed `sleeve` without GRO", "direct": "a direct path"}
        for rival, label in rivals.items():
            yield _rates(f"Against {label}", ratios[rival], not ratios["emulated"])


def relay(figures: Figures) -> Iterator[Row]:
    wires = figures.get("relay", {})
    return _on_wires(wires.get("wan", {}), wires.get("unlimited"))


def unencrypted(figures: Figures) -> Iterator[Row]:
    for wire, size in (("segmented", "1,500-byte"), ("offloaded", "64 KB")):
        if rates := figures.get("overlay", {}).get(wire):
            yield _rates(f"{size} packets, against Docker's overlay", rates)


def one_host(figures: Figures) -> Iterator[Row]:
    if paths := figures.get("one_host"):
        for path, case in _ONE_HOST.items():
            if path in paths:  # older results have no bystander
                yield _with_added_time(case, paths[path])


def applications(figures: Figures) -> Iterator[Row]:
    for rival, case in (
        ("bridge", "One host, against a bridge"),
        ("overlay", "Two hosts, against the overlay"),
    ):
        if rates := figures.get("applications", {}).get(rival):
            yield Row(case, {_APPLICATIONS[name]: _rate(found, 1, "/s") for name, found in rates.items()})


def pods(figures: Figures) -> Iterator[Row]:
    if rates := figures.get("pods"):
        yield _rates("Unencrypted, against flannel's data path", rates)


def published_ports(figures: Figures) -> Iterator[Row]:
    if published := figures.get("published"):
        yield _rates("On the container's host, against `-p`", published["user_defined"])
        yield _rates("The same, against `-p` on the default bridge", published["default_bridge"])
        yield _rates("Through another host, against DNAT to a VXLAN", published["dnat"])


def host_traffic(figures: Figures) -> Iterator[Row]:
    if setups := figures.get("host_traffic"):
        yield _with_added_time("Against hosts without tulle", setups["containers"])
        yield _with_added_time("The same, with a published port and as a gateway", setups["forwarding"])


def dns(figures: Figures) -> Iterator[Row]:
    if result := figures.get("dns_in_containers"):
        for name, case in _DNS_CASES.items():
            if measured := _dns_measures(result, name):
                cells = {"Queries": _rate(measured[RATE], 1, "/s") if RATE in measured else "-"}
                for title, measure in (("Latency", LATENCY), ("CPU time", CPU)):
                    cells[title] = _duration(measured[measure], 1, " µs") if measure in measured else "-"
                yield Row(case, cells)
        tulle, bridge = result["lost in a burst"]
        case = f"Failed queries in a burst of {result['burst']} to a server that takes a second"
        yield Row(case, {"tulle": f"{tulle}", "Bridge": f"{bridge}"})
        if restart := result.get("restart"):
            case = "Failed queries for known names while the daemon restarts"
            yield Row(case, {"tulle": f"{restart['lost']}", "Bridge": "-"})


def compose(figures: Figures) -> Iterator[Row]:
    result = figures.get("compose", {})
    projects = result.get("projects", ())
    for project in projects:
        for host, place in (("creating", ""), ("joining", " on another host's network")):
            yield Row(f"{project['services']} services{place}", _compose_cells(project[host]))
            for key, rival in _COMPOSE_RIVALS.items():
                if host == "creating" and key in project:
                    yield Row(f"The same, against {rival}", _compose_cells(project[key][host]))
    for project in projects:
        costs = project["cpu_ms"]
        cells = {"On tulle": f"{costs['creating']} ms", "On a bridge": f"{costs['bridge']} ms"}
        yield Row(f"The daemon's CPU time for a start, with {project['services']} services", cells)
    for host in result.get("hosts", ()):
        count = int(host["containers"].median)
        cells = {"Idle CPU": f"{host['cpu_percent']:.2f} %", "Restart": f"{host['restart_s']:.1f} s"}
        yield Row(f"A daemon with {count} container{'s' * (count > 1)}", cells)
    for host in figures.get("other_projects", ()):
        cells = {"Up": _duration(host["up"], 1, " s"), "The daemon's CPU time": f"{host['cpu_ms']} ms"}
        yield Row(f"4 services beside {int(host['others'].median)} other projects", cells)


def _compose_cells(commands: Rates) -> dict[str, str]:
    return {name.capitalize(): _duration(times, 1, " s") for name, times in commands.items()}


def commands(figures: Figures) -> Iterator[Row]:
    if sizes := _by_size(figures, "commands"):
        yield from _beside_docker(sizes, "commands", "docker ps")
        for key, case in (("map_s", "`map`, until the first picture"), ("restart_s", "The daemon's restart")):
            yield Row(case, {title: f"{size[key]:.2f} s" for title, size in sizes.items()})


def routes(figures: Figures) -> Iterator[Row]:
    if sizes := _by_size(figures, "commands"):
        yield from _beside_docker(sizes, "routes", "/containers/json")


def installation(figures: Figures) -> Iterator[Row]:
    if sizes := _by_size(figures, "installation"):
        for key, case in _INSTALLATION.items():
            yield Row(
                case, {title: f"{size[key]:.1f} s" if key in size else "-" for title, size in sizes.items()}
            )


def make_install(figures: Figures) -> Iterator[Row]:
    if result := figures.get("make_install"):
        yield Row("The first time", {"Duration": f"{result['first_s']:.0f} s"})
        for size in result["sizes"]:
            case = f"Again, among {size['hosts']} hosts × {size['containers']}"
            yield Row(case, {"Duration": _duration(size["again"], 1, " s")})


def project_commands(figures: Figures) -> Iterator[Row]:
    for size in figures.get("project_commands", ()):
        case = f"{size['services']} services; {size['megabytes']:,} MB in {size['files']:,} files"
        yield Row(case, {title: _duration(size[key], 1, " s") for key, title in _PROJECT_COMMANDS.items()})


def project_move(figures: Figures) -> Iterator[Row]:
    if move := figures.get("project_move"):
        cells = {"Downtime": f"{move['seconds']:.1f} s", "Relative to `tar` over SSH": f"{move['ratio']:.2f}"}
        yield Row(f"A volume of {move['megabytes']:.0f} MB", cells)


def _by_size(figures: Figures, part: str) -> dict[str, Any]:
    """By the title of their column."""
    return {f"{size['hosts']} hosts × {size['containers']}": size for size in figures.get(part, ())}


def _beside_docker(sizes: Mapping[str, Any], kind: str, rival: str) -> Iterator[Row]:
    """Docker's row, and then a row for each of tulle's commands or routes."""
    names = list(next(iter(sizes.values()))[kind])
    cells = {title: _milliseconds(size[kind][names[0]]["rival"]) for title, size in sizes.items()}
    yield Row(f"Docker: `{rival}`", cells)
    for name in names:
        is_listing = kind == "commands" and name not in _NO_LISTINGS
        cells = {}
        for title, size in sizes.items():
            found = size[kind][name]
            cells[title] = _marked(_milliseconds(found["tulle"]), is_listing * (found["ratio"].median - 1))
        yield Row(f"`{name}`", cells)


def _milliseconds(seconds: Spread) -> str:
    return f"{1000 * seconds.median:,.0f} ms"


def docker_run(figures: Figures) -> Iterator[Row]:
    if start := figures.get("docker_run"):
        yield Row("Against Docker's bridge", {"Duration": _duration(start, 1000, " ms")})
        if previous := start.get("against_previous"):
            yield Row("Against the previous release", {"Duration": _duration(previous, 1000, " ms")})


def partitions(figures: Figures) -> Iterator[Row]:
    for part, rival in (("swarm_partitions", "Swarm"), ("etcd_partitions", "etcd")):
        for situation, systems in figures.get(part, {}).items():
            if situation != NO_PARTITION:
                ours, theirs = (_successes({situation: systems}, system) for system in ("tulle", "rival"))
                case = situation.replace(" | ", ", cut off from ")
                yield Row(f"{rival}: {case}", {"tulle": ours, "Rival": theirs})
    if swarm := figures.get("swarm_partitions"):
        cells = {"tulle": _intact(swarm, "tulle"), "Rival": _intact(swarm, "rival")}
        yield Row("Swarm: containers that are reachable and have unique addresses afterwards", cells)


def failover(figures: Figures) -> Iterator[Row]:
    for part, case in (
        ("wan_failover", "Encrypted, with a round trip of 30 ms"),
        ("failover", "Unencrypted, without delay"),
    ):
        if events := figures.get(part):
            times = _samples(events, failures=True)
            needless = max(_samples(events, failures=False))
            cells = {
                "Median": f"{statistics.median(times):.1f} s",
                "Worst": f"{max(times):.1f} s",
                "Failover after a harmless event": f"for {needless:.2f} s" if needless else "none",
            }
            yield Row(case, cells)


def cluster_size(figures: Figures) -> Iterator[Row]:
    cluster = figures.get("cluster", {})
    for size in filter(None, (cluster.get("small"), cluster.get("medium"), figures.get("large_cluster"))):
        cells = {title: cell.format(size[key]) for key, (title, cell) in _CLUSTER.items() if key in size}
        yield Row(f"{size['hosts']} hosts", cells)


def network_changes(figures: Figures) -> Iterator[Row]:
    for size in (figures.get("cluster", {}).get("medium", {}), figures.get("large_cluster", {})):
        for prefix, case in (("", "hosts"), ("one_off_", "hosts, one of them off")):
            cells = {
                title: f"{size[f'{prefix}{step}_s']:.2f} s"
                for step, title in _NETWORK_CHANGES.items()
                if f"{prefix}{step}_s" in size
            }
            if cells:
                yield Row(f"{size['hosts']} {case}", cells)


def _successes(
    situations: Mapping[str, Any], system: str, keys: tuple[str, str] = ("succeeded", "tried")
) -> str:
    """Of all partitions and runs together, as "12 of 24"."""
    counts = [systems[system] for situation, systems in situations.items() if situation != NO_PARTITION]
    succeeded, tried = (sum(sum(count[key].values) for count in counts) for key in keys)
    return f"{succeeded} of {tried}"


def _intact(situations: Mapping[str, Any], system: str) -> str:
    """The containers that were reachable and had unique addresses after the partitions, in the same form."""
    return _successes(situations, system, ("intact", "running"))


def _on_wires(wan: Mapping[str, Rates], unlimited: Rates | None) -> Iterator[Row]:
    for loss in sorted(wan, key=float, reverse=True):
        yield _rates(f"WAN wire, {loss} % loss", wan[loss])
    if unlimited:
        yield _rates("1,500-byte packets without a limit", unlimited)


def _rates(case: str, rates: Rates, with_absolute: bool = True) -> Row:
    if not with_absolute:
        rates = {measure: {"ratio": found["ratio"]} for measure, found in rates.items()}
    cells = {title: _rate(rates[name], *unit) for name, (title, *unit) in _RATES.items() if name in rates}
    return Row(case, cells)


def added_microseconds(rate: Mapping[str, Spread]) -> Spread:
    """The time that one operation takes longer with tulle, which a ratio does not show."""
    runs = zip(rate["ratio"].values, rate["tulle"].values, strict=True)
    return Spread(tuple((1 - ratio) * 1e6 / per_second for ratio, per_second in runs))


def _with_added_time(case: str, rates: Rates) -> Row:
    added = added_microseconds(rates["round_trips"])
    return Row(case, {**_rates(case, rates).cells, "Added to a round trip": f"{added:z.1f} µs"})


def _rate(found: Mapping[str, Spread], factor: float, unit: str) -> str:
    ratio = found["ratio"]
    return _marked(f"{ratio:.2f}×", 1 - ratio.median) + _absolute(found, factor, unit)


def _duration(found: Mapping[str, Spread], factor: float, unit: str) -> str:
    ratio = found["ratio"]
    return _marked(f"{ratio:.2f}× as long", ratio.median - 1) + _absolute(found, factor, unit)


def _marked(figure: str, loss: float) -> str:
    return f"**{figure}**" if round(loss, 2) > NOISE else figure


def _absolute(found: Mapping[str, Spread], factor: float, unit: str) -> str:
    """Only tulle's, because the quotient of two medians can contradict the median of the turns' ratios."""
    if "tulle" not in found:
        return ""
    median = factor * found["tulle"].median
    digits = 1 if median < 100 else 0
    return f" ({median:,.{digits}f}{unit})"


def _dns_measures(result: Mapping[str, Any], case: str) -> Rates:
    return {row["measure"]: row for row in result["rows"] if row["case"] == case}


def _samples(events: Mapping[str, Mapping[str, list[Spread]]], failures: bool) -> list[float]:
    chosen = [clients for event, clients in events.items() if (event in FAILURES) == failures]
    rounds = [each for clients in chosen for samples in clients.values() for each in samples]
    return [seconds for each in rounds for seconds in each.values]
