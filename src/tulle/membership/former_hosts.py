"""Finds the removed hosts whose statements can be forgotten, so that the gossiped state stays small. Only the
removal itself is kept. ``StatementStore.clean`` uses these functions.

Each host finds the members by following chains of admissions from itself. For example, if A has admitted B
and C, then B knows C only through A. So A's admissions must be kept even after A is removed: A is a
*connector*. The first host of a cluster often is one.

A host is identified by its public host key here. In an admission or a removal, the host ``signer`` admits or
removes the host ``slot``.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Set

from tulle.membership.members import contents
from tulle.membership.statement import ADMISSION, HOST, INVITATION, REMOVAL, StatementId, Statements
from tulle.membership.statement_contents import Removal

DAY = 86_400.0
"""Seconds. What a host did on the day before its revocation is suspect, and can still be undone. So a removed
host is not forgotten for this time.
"""


def removed_hosts(statements: Statements, gone: Iterable[bytes]) -> set[bytes]:
    """The ``gone`` hosts that have a removal, and have signed nothing that must be kept, such as a password.

    ``gone``: the members that have left or were removed.
    """
    # ``number`` counts a host's removals. Those that 0.3.3 signed have none, and are valid only in comparison
    # with the host's description of itself (its HOST statement). So such a host cannot be forgotten.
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
    """The ``removed`` hosts, except for the connectors between the ``present`` members."""
    if not present:
        return set()
    admitted: dict[bytes, list[bytes]] = {}
    admitted_by: dict[bytes, list[bytes]] = {}
    admissions = (statement_id for statement_id in statements.all if statement_id.kind == ADMISSION)
    for statement_id in sorted(admissions):
        admitted.setdefault(statement_id.signer, []).append(statement_id.slot)
        admitted_by.setdefault(statement_id.slot, []).append(statement_id.signer)
    root = min(present)  # the same on all hosts, so that they keep the same statements
    # Chains are needed in both directions: from the root to each host, and from each host to the root.
    return set(removed) - _connectors(root, admitted, removed) - _connectors(root, admitted_by, removed)


def with_one_partner(statements: Statements, removed: Set[bytes]) -> set[bytes]:
    """The ``removed`` hosts that have admitted, or were admitted by, only one host.

    Such a host is at the end of a chain, and connects no other hosts. The store forgets only these hosts if
    forgetting all of ``without_connectors`` would change the members.
    """
    partners: dict[bytes, set[bytes]] = {host: set() for host in removed}
    for statement in statements.of(ADMISSION):
        if statement.slot in removed:
            partners[statement.slot].add(statement.signer)
        if statement.signer in removed:
            partners[statement.signer].add(statement.slot)
    return {host for host, others in partners.items() if len(others) <= 1}


def ids_of(statements: Statements, hosts: Set[bytes]) -> set[StatementId]:
    """The statements to drop when these hosts are forgotten: all that they signed, and their admissions."""
    return {
        statement_id
        for statement_id in statements.all
        if statement_id.signer in hosts or (statement_id.kind == ADMISSION and statement_id.slot in hosts)
    }


def _connectors(root: bytes, edges: Mapping[bytes, list[bytes]], removed: Set[bytes]) -> set[bytes]:
    """The removed hosts on the paths from ``root`` to all remaining hosts.

    The search visits removed hosts last, so the paths avoid them if they can.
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
    # Walk from each remaining host towards the root, as long as the path consists of removed hosts.
    needed: set[bytes] = set()
    for host in came_from.keys() - removed:
        step = came_from[host]
        while step in removed and step not in needed:
            needed.add(step)
            step = came_from[step]
    return needed
