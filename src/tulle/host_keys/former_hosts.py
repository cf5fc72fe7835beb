"""Finds removed hosts of which only the removal must be remembered."""

from collections.abc import Iterable

from tulle.host_keys.members import contents
from tulle.host_keys.statement import ADMISSION, HOST, INVITATION, REMOVAL, Statements
from tulle.host_keys.statement_contents import Removal

DAY = 86_400.0
"""Seconds. What a host did on the day before it was revoked is doubtful, so others can still undo it."""


def forgettable(statements: Statements, gone: Iterable[bytes]) -> list[bytes]:
    """Those of the ``gone`` hosts that others have removed, and that connect no two other hosts.

    A host that has said something else, such as the password in force, is not forgotten.
    """
    removed = {signed.slot for signed, found in contents(statements, REMOVAL, Removal) if found.number}
    candidates = removed.intersection(gone)
    if not candidates:
        return []
    candidates -= {slot.signer for slot in statements.all if slot.kind not in (HOST, ADMISSION, INVITATION)}
    partners: dict[bytes, set[bytes]] = {host: set() for host in candidates}
    for statement in statements.of(ADMISSION):
        if statement.slot in candidates:
            partners[statement.slot].add(statement.signer)
        if statement.signer in candidates:
            partners[statement.signer].add(statement.slot)
    return [host for host, others in partners.items() if len(others) <= 1]
