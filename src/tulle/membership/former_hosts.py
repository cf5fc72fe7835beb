"""Finds the removed hosts whose statements can be forgotten, except for the removal itself.

Each host finds the members by following admissions from itself. So a removed host's admissions can be dropped
unless they are what connects the remaining hosts, as the first host's admissions often do.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Set

from tulle.membership.members import contents
from tulle.membership.statement import ADMISSION, HOST, INVITATION, REMOVAL, StatementId, Statements
from tulle.membership.statement_contents import Removal

DAY = 86_400.0
"""Seconds. What a host did on the day before it was revoked is suspect, so others can still undo it."""


def removed_hosts(statements: Statements, gone: Iterable[bytes]) -> set[bytes]:
    """The ``gone`` hosts that have a removal and published nothing that must be kept, such as a password."""
    # Removals without a number are left out: see ``Removal``.
    removed = {signed.slot for signed, content in contents(statements, REMOVAL, Removal) if content.number}
    candidates = removed.intersection(gone)
    if not candidates:
        return candidates
    must_keep = (
        statement_id
        for statement_id in statements.all
        if statement_id.kind not in (HOST, ADMISSION, INVITATION)
    )
    return candidates - {statement_id.signer for statement_id in must_keep}


def without_connectors(statements: Statements, removed: Set[bytes], present: Set[bytes]) -> set[bytes]:
    """The ``removed`` hosts, except for those needed to connect the remaining hosts by chains of
    admissions."""
    if not present:
        return set()
    admitted: dict[bytes, list[bytes]] = {}
    admitted_by: dict[bytes, list[bytes]] = {}
    for statement_id in sorted(
        statement_id for statement_id in statements.all if statement_id.kind == ADMISSION
    ):
        admitted.setdefault(statement_id.signer, []).append(statement_id.slot)
        admitted_by.setdefault(statement_id.slot, []).append(statement_id.signer)
    root = min(present)  # the same on all hosts, so that they keep the same statements
    return set(removed) - _connectors(root, admitted, removed) - _connectors(root, admitted_by, removed)


def with_one_partner(statements: Statements, removed: Set[bytes]) -> set[bytes]:
    """The ``removed`` hosts that have admitted, or were admitted by, only one host.

    Such a host connects no others, so it is the safe choice if forgetting more would change the members.
    """
    partners: dict[bytes, set[bytes]] = {host: set() for host in removed}
    for statement in statements.of(ADMISSION):
        if statement.slot in removed:
            partners[statement.slot].add(statement.signer)
        if statement.signer in removed:
            partners[statement.signer].add(statement.slot)
    return {host for host, others in partners.items() if len(others) <= 1}


def ids_of(statements: Statements, hosts: Set[bytes]) -> set[StatementId]:
    """What is dropped when these hosts are forgotten: their statements, and their admissions."""
    return {
        statement_id
        for statement_id in statements.all
        if statement_id.signer in hosts or (statement_id.kind == ADMISSION and statement_id.slot in hosts)
    }


def _connectors(root: bytes, edges: Mapping[bytes, list[bytes]], removed: Set[bytes]) -> set[bytes]:
    """The removed hosts on the paths from ``root`` to all remaining hosts. The search visits removed hosts
    last, so the paths avoid them if they can.
    """
    came_from = {root: root}
    waiting = deque([root])
    while waiting:
        host = waiting.popleft()
        for neighbour in edges.get(host, ()):
            if neighbour in came_from:
                continue
            came_from[neighbour] = host
            if neighbour in removed:
                waiting.append(neighbour)
            else:
                waiting.appendleft(neighbour)
    needed: set[bytes] = set()
    for host in came_from.keys() - removed:
        step = came_from[host]
        while step in removed and step not in needed:
            needed.add(step)
            step = came_from[step]
    return needed
