"""The section "Cluster size" of docs/measurements.md."""

from collections.abc import Iterator, Mapping
from typing import Any

from bench.all_results import table

_SECTION = """
## Cluster size

Real daemons of an encrypted cluster, with a replica of one service on each host; `fastdp` runs in a trusted
subnet, and `wireguard` in an emulated guest. Hosts join through the first, in batches. Traffic is all that a
host's uplink sends, with Ethernet headers, as the mean of all hosts over 30 s, after the gossip of the joins
has ended. 1,000 bytes/s are 2.6 GB a month. The start time includes waiting for the machine's load to fall
between batches, but not the measurements at smaller sizes. Each figure is from one run, and
an empty cell was not measured.

{idle}
Failover ends when DNS on up to five hosts has only the remaining replicas. Recovery ends when it has all
replicas on all hosts at once. **All daemons share two cores**, and every daemon handles every failure.
With 100 hosts, the times therefore follow the machine's speed, which varies by half between runs. The
simulated hosts never wait for a CPU.

{failures}"""
_EVENTS = """
### Joins and failures

**Simulated**, without encryption, containers or probes: what each host spends in the 45 s after an event,
including its idle gossip. CPU time grows because each host computes a route and a broadcast tree for every
other host. The bytes are upper bounds: the measured commit gossiped all host names until the first container.

"""
_SETUPS = {
    "cluster_fastdp": "`fastdp`",
    "cluster_wireguard": "`wireguard`",
    "cluster_sleeve": "`sleeve`",
    "cluster_simulated": "simulated",
}
_IDLE = {
    "Idle: bytes/s": ("idle", "bytes"),
    "With a tenth of the hosts gone": ("tenth_gone", "bytes"),
    "Packets/s": ("idle", "packets"),
    "% of a core": ("idle", "cpu_percent"),
    "Start of all hosts until converged, s": ("converged_s",),
}
_FAILURES = {
    "Failover of a host, s": ("failover", "seconds"),
    "For blocked UDP, s": ("udp_failover", "seconds"),
    "Of a third of the hosts, s": ("third_failover", "seconds"),
    "Underlay down for 10 s: packets/s": ("outage", "packets"),
    "Recovery, s": ("outage", "recovered_s"),
    "Down for a minute: packets/s": ("long_outage", "packets"),
    "Recovery from that, s": ("long_outage", "recovered_s"),
}


def sections(results: Mapping[str, Any]) -> Iterator[str]:
    if results.keys() & _SETUPS:
        yield _SECTION.format(idle=_by_size(results, _IDLE), failures=_by_size(results, _FAILURES))
    if "join_cost" in results:
        events = [
            (event, f"{int(hosts):,}", *(f"{figure:,.0f}" for figure in costs[event].values()))
            for event in ("idle", "join", "failure")
            for hosts, costs in results["join_cost"]["result"].items()
        ]
        yield _EVENTS + table(("Event", "Hosts", "Messages", "Bytes", "CPU time, ms"), events)


def _by_size(results: Mapping[str, Any], columns: Mapping[str, tuple[str, ...]]) -> str:
    rows = [
        (setup, str(row["hosts"]), *(_cell(row, keys) for keys in columns.values()))
        for part, setup in _SETUPS.items()
        if part in results
        for row in results[part]["result"]
    ]
    return table(("Transport", "Hosts", *columns), [row for row in rows if any(row[2:])])


def _cell(value: Any, keys: tuple[str, ...]) -> str:
    """Empty if it was not measured."""
    for key in keys:
        if key not in value:
            return ""
        value = value[key]
    return f"{round(value, 2):,}"
