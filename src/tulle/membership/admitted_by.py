"""Reports which host admitted each member, for display."""

from typing import NamedTuple

from tulle.membership.members import contents
from tulle.membership.seniority import Seniority
from tulle.membership.statement import ADMISSION, Statements
from tulle.membership.statement_contents import Admission


class Origin(NamedTuple):
    """How a host joined. ``by``: the key of the host that admitted it, or that created its join token.

    ``at``: Unix time in seconds; 0 if unknown. ``invited``: it used a join token.
    """

    by: bytes
    at: int
    invited: bool


def origins(statements: Statements, seniority: Seniority) -> dict[bytes, Origin]:
    """How each host first joined, by its key.

    An admission's ``slot`` is the key of the admitted host. When two hosts first meet, each admits the other.
    Only the admission by the senior host, which joined earlier and has the lower ``rank``, is reported.
    """
    by_key: dict[bytes, Origin] = {}
    admissions = contents(statements, ADMISSION, Admission)
    known = {signed.slot for signed, _ in admissions}
    for statement, admission in admissions:
        by = admission.inviter if admission.inviter in known else statement.signer
        if seniority.rank(by) < seniority.rank(statement.slot):
            origin = Origin(by, admission.at, bool(admission.invitation))
            first = by_key.setdefault(statement.slot, origin)
            if (origin.at, origin.by) < (first.at, first.by):
                by_key[statement.slot] = origin
    return by_key
