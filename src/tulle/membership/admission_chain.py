"""Finds the admissions that prove to one member that another host is a member too.

For example, if A has admitted B, and B has admitted C, these two statements prove to A that C is a member.
"""

from collections.abc import Iterable

from tulle.membership.statement import Statement


def chain(admissions: Iterable[Statement], start: bytes, goal: bytes) -> list[Statement]:
    """The shortest chain of admissions from ``start`` to ``goal``, in order; empty if there is none.

    Hosts are identified by their public keys. In an admission, the host ``signer`` admits the host ``slot``.
    """
    by_host: dict[bytes, list[Statement]] = {}
    for admission in admissions:
        by_host.setdefault(admission.signer, []).append(admission)
    # A breadth-first search. ``reached`` has the admission by which each host was first reached.
    reached: dict[bytes, Statement | None] = {start: None}
    frontier = [start]
    for host in frontier:
        for admission in by_host.get(host, ()):
            if admission.slot not in reached:
                reached[admission.slot] = admission
                frontier.append(admission.slot)
    path = []
    step = reached.get(goal)
    while step is not None:
        path.append(step)
        step = reached[step.signer]
    return path[::-1]
