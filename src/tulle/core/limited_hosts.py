"""Reports the hosts that cannot take part in a feature, with the remedy that fits each."""

from collections.abc import Callable, Sequence

from tulle.node.hosts import Host
from tulle.problems import Code, Problem
from tulle.remedies import UPGRADE

_NO_EBPF = "eBPF is missing there", "run `tulle status -v` on such a host for the cause"
_TOO_OLD = "Weave Net or a tulle before 0.6 runs there", UPGRADE


def limited_host_problems(hosts: Sequence[Host], effect: Callable[[list[Host]], str]) -> list[Problem]:
    """One problem for each cause. ``effect`` describes what does not work on the given hosts."""
    by_cause: dict[tuple[str, str], list[Host]] = {}
    for host in hosts:
        by_cause.setdefault(_NO_EBPF if host.lacks_ebpf else _TOO_OLD, []).append(host)
    return [
        Problem(Code.HOST_TOO_OLD, f"{effect(affected)}: {cause}", remedy)
        for (cause, remedy), affected in by_cause.items()
    ]
