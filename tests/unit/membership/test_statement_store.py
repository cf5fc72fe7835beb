"""The member list that is extended statement by statement equals the list that is computed whole."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from tulle.membership.host_key import HostKey
from tulle.membership.members import compute_members
from tulle.membership.statement import ADMISSION, REVOCATION, sign
from tulle.membership.statement_contents import Admission, Revocation, marks, write
from tulle.membership.statement_store import StatementStore

KEYS = [HostKey.from_seed(bytes([number]) * 32) for number in range(5)]
HOSTS = st.sampled_from(KEYS)
ADMITS = ADMISSION, write(Admission(name=1))
DAMAGED = ADMISSION, b"?"
REVOKES = REVOCATION, write(Revocation(name=1, nickname="", stay=marks([KEYS[0].public])))


@given(st.lists(st.tuples(HOSTS, HOSTS, st.sampled_from([*[ADMITS] * 6, DAMAGED, REVOKES])), max_size=20))
def test_the_incremental_member_list_equals_the_full_computation(
    actions: list[tuple[HostKey, HostKey, tuple[int, bytes]]],
) -> None:
    store = StatementStore(KEYS[0], False, Random(1), ())
    for version, (signer, subject, (kind, body)) in enumerate(actions):
        store.put(sign(signer, kind, subject.public, version, body))
        assert store.sets == compute_members(KEYS[0].public, store.statements, store.seniority)
