"""What the results of a release must meet."""

from collections.abc import Iterator, Sequence
from typing import Any

from bench.results import NO_PARTITION
from bench.spread import merge
from bench.wire import WAN
from tulle.sim.promises import FAILOVER, WAN_FAILOVER

AGAINST_PREVIOUS = {
    "one_host": ("previous_egress", "previous_ports", "previous_loopback"),
    "published": ("previous",),
    "host_traffic": ("previous_containers", "previous_forwarding"),
}
"""Cases, by part. These paths pay for passing the host's firewall, and that price must not rise."""
NOISE = 0.03
"""The largest difference between two paths of one run that counts as noise."""
FAILURES = "power", "udp"
"""The events that must cause a failover. No other may."""
RATE, LATENCY, CPU = "queries/s", "latency, us", "cpu, us"
MANY_NAMES, BESIDE_STARTS = "many names", "beside starts"
"""Measures and cases of ``dns_in_containers``."""
MIN_DNS_RATE, MAX_DNS_TIME = 2.5, 0.35
"""Ratios to Docker's resolver, for many names. In the other cases, the client's own work is the limit."""
MAX_MOVE_RATIO = 1.2
"""A service's downtime in ``project move``, relative to ``tar`` over SSH by hand."""
_FAILOVER_SECONDS = {"failover": FAILOVER, "wan_failover": WAN_FAILOVER}


def missed(part: str, runs: Sequence[Any]) -> Iterator[str]:
    """One line for each requirement that these runs do not meet."""
    yield from _regressions(part, runs)
    if part == "dns_in_containers":
        yield from _slow_names(runs)
    if part == "project_move" and (ratio := merge(runs)["ratio"]).median > MAX_MOVE_RATIO:
        yield f"{part}: the downtime is {ratio:.2f} times that of tar over SSH, limit {MAX_MOVE_RATIO}"
    for run in runs:
        yield from _missed_in_run(part, run)


def _regressions(part: str, runs: Sequence[Any]) -> Iterator[str]:
    """The median decides: a single run can differ by more than ``NOISE`` even if the path is unchanged."""
    for case in AGAINST_PREVIOUS.get(part, ()):
        for measure, found in merge(runs).get(case, {}).items():
            if round(1 - found["ratio"].median, 2) > NOISE:
                yield (
                    f"{part}, {case}, {measure}: {found['ratio']:.2f} of the previous release;"
                    f" `make bench PARTS={part}` adds a run, and the median decides"
                )


def _slow_names(runs: Sequence[Any]) -> Iterator[str]:
    """The median of the runs decides."""
    for row in merge(runs)["rows"]:
        ratio, is_rate = row["ratio"], row["measure"] == RATE
        is_missed = ratio.median < MIN_DNS_RATE if is_rate else ratio.median > MAX_DNS_TIME
        if is_missed and row["case"] in (MANY_NAMES, BESIDE_STARTS):
            limit, case = MIN_DNS_RATE if is_rate else MAX_DNS_TIME, f"{row['case']}, {row['measure']}"
            yield f"dns_in_containers, {case}: {ratio:.2f} of Docker's, limit {limit}"


def _missed_in_run(part: str, run: Any) -> Iterator[str]:
    if part in _FAILOVER_SECONDS:
        for event, clients in run.items():
            worst, limit = (
                max(map(max, clients.values())),
                _FAILOVER_SECONDS[part] if event in FAILURES else 0,
            )
            if worst > limit:
                yield f"{part}, {event}: {worst} s, limit {limit} s"
    if part in ("swarm_partitions", "etcd_partitions"):
        for situation, systems in run.items():
            for system, counts in systems.items():
                must_succeed = system == "tulle" or situation == NO_PARTITION
                if must_succeed and counts["succeeded"] < counts["tried"]:
                    yield f"{part}, {situation}: {counts['tried'] - counts['succeeded']} failures of {system}"
                if must_succeed and (broken := counts.get("running", 0) - counts.get("intact", 0)):
                    yield f"{part}, {situation}: {broken} containers of {system} are broken afterwards"
    if part == "dns_in_containers" and (lost := run.get("restart", {}).get("lost")):
        yield f"{part}: a restart of the daemon loses {lost} lookups"
    if part == "bare_wire" and (
        run["headroom_megabits"] < 3 * WAN.megabits or run["round_trip_ms"] > 1.05 * WAN.round_trip_ms
    ):
        yield f"{part}: the wire is a bottleneck on this machine: {run}"
