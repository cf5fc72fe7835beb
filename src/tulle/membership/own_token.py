"""Remembers whether the join token in this host's options has been used already.

An unused token makes this host trust the token's creator, so a used token must never count as unused again.
But the token can stay in the options for years, and the admission that shows its use can be forgotten after
its signer is removed. So the use is saved in a record of its own.
"""

from collections.abc import Collection

from tulle.membership.invitation import Invitation
from tulle.membership.members import contents
from tulle.membership.records import used_token_record
from tulle.membership.statement import ADMISSION, REMOVAL
from tulle.membership.statement_contents import Admission
from tulle.membership.statement_store import StatementStore


class OwnToken:
    """This host's ``token``, and what the statements and the saved ``records`` show about its use.

    ``token.key`` is the host key of its creator. ``token.proof.public`` identifies the token itself. A
    statement's ``slot`` is the key that it is about: the admitted host's, or the removed host's.
    """

    def __init__(
        self, token: Invitation, store: StatementStore, records: Collection[tuple[str, str, bytes]]
    ) -> None:
        self._token, self._store = token, store
        self._record = record = used_token_record(token.proof.public)
        self._is_recorded = (record.kind, record.key, record.value) in records

    @property
    def is_used(self) -> bool:
        return self._is_recorded or self._has_admission or self.is_creator_forgotten

    @property
    def is_creator_forgotten(self) -> bool:
        """Whether the token's creator was removed, and its removal is the only statement left about it."""
        creator, store = self._token.key, self._store
        is_admitted = creator in store.sets.known  # a chain of admissions reaches it from this host
        return not is_admitted and any(removal.slot == creator for removal in store.of(REMOVAL))

    @property
    def has_met_creator(self) -> bool:
        """Whether gossip has brought what the creator has published about itself (its description), or its
        removal if it is forgotten.
        """
        return self._token.key in self._store.view.descriptions or self.is_creator_forgotten

    def record_use(self) -> None:
        """Save that the token was used, if an admission shows it. Call it before the store forgets
        statements.
        """
        if not self._is_recorded and self._has_admission:
            self._is_recorded = True
            self._store.events.append(self._record)  # a ``Save``, which the node writes to disk

    @property
    def _has_admission(self) -> bool:
        """Whether a statement admits this host with this token."""
        return any(
            statement.slot == self._store.own.public and admission.invitation == self._token.proof.public
            for statement, admission in contents(self._store.statements, ADMISSION, Admission)
        )
