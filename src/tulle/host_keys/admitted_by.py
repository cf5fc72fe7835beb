"""Says who admitted a host, for users."""

from typing import NamedTuple

from tulle.host_keys.members import contents
from tulle.host_keys.seniority import Seniority
from tulle.host_keys.statement import ADMISSION, Statements
from tulle.host_keys.statement_contents import Admission


class Origin(NamedTuple):
    """``by``: the key of the host that admitted another one. ``at``: the second since 1970; 0: not known."""

    by: bytes
    at: int
    invited: bool


def origins(statements: Statements, seniority: Seniority) -> dict[bytes, Origin]:
    """Who admitted each host first. Hosts that meet admit each other, but only the senior one counts here."""
    found: dict[bytes, Origin] = {}
    admissions = contents(statements, ADMISSION, Admission)
    known = {signed.slot for signed, _ in admissions}
    for statement, admission in admissions:
        by = admission.inviter if admission.inviter in known else statement.signer
        if seniority.rank(by) < seniority.rank(statement.slot):
            origin = Origin(by, admission.at, bool(admission.invitation))
            first = found.setdefault(statement.slot, origin)
            if (origin.at, origin.by) < (first.at, first.by):
                found[statement.slot] = origin
    return found
