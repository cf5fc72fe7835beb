"""Nothing that a revoked key signs changes the members on a host that holds the revocation."""

import pickle
import subprocess
import sys
from random import Random

import msgspec
import pytest

from e2e.releases import PREVIOUS_RELEASE
from lab.released import released_source
from membership.histories import History, statements_of
from tulle.membership import statement_contents as bodies
from tulle.membership.channel import MembersChannel
from tulle.membership.host_key import HostKey
from tulle.membership.seniority import FINAL_AFTER
from tulle.membership.statement import ADMISSION, ADOPTION, MAX_VERSION, REVOCATION, Statement, sign

pytestmark = pytest.mark.gate

CLUSTERS, BATCHES = 20, 4


class RevokedSigner:
    """Signs anything with the revoked keys, and with new keys that these admit."""

    def __init__(self, history: History, view_of: MembersChannel) -> None:
        self._rng, self._history, self._view = history.rng, history, view_of.view
        self._keys = [host.own for host in history.hosts if view_of.gatekeeper.is_revoked(host.own.public)]
        self._new_keys = [HostKey(self._rng.randbytes(32)) for _ in range(2)]
        self._statements = statements_of(view_of)
        self._hosts = [key.public for key in (*(host.own for host in history.hosts), *self._new_keys)]
        self._tokens = [token.public for token in view_of.commands.join_tokens(history.now)]
        self._tokens += [host.lease.key for host in self._view.ephemeral.values()]
        self._version = int(history.now.wall)

    def statement(self) -> Statement:
        rng = self._rng
        key = rng.choice(self._keys if rng.random() < 0.8 else self._new_keys)
        earlier = [statement for statement in self._statements if statement.signer == key.public]
        if earlier and rng.random() < 0.6:
            kind, _, slot = rng.choice(earlier).id
        else:
            kind = rng.choice((ADMISSION, REVOCATION, rng.randrange(1, ADOPTION + 2)))
            slot = rng.choice((b"", b"\0", *self._hosts))
        self._version += 1
        version = rng.choice((0, MAX_VERSION, *[self._version] * 10))
        unreadable = rng.choice((b"", rng.randbytes(9), rng.choice(self._statements).body))
        return sign(key, kind, slot, version, rng.choice((unreadable, bodies.write(self._body(kind)))))

    def _body(self, kind: int) -> msgspec.Struct:
        rng = self._rng
        key, token = rng.choice(self._hosts), rng.choice(self._tokens)
        name = rng.choice((*self._view.keys, *self._view.ephemeral, 999))
        marks = bodies.marks(rng.sample(self._hosts, rng.randrange(len(self._hosts))))
        knew, number = rng.choice((b"", self._view.sets.knew, marks)), rng.choice((0, 1, 1 << 32))
        values = {"joined": rng.choice((b"1", b"9" * 20)), "owner": self._new_keys[0].public}
        by_kind = (
            bodies.Host(name, "h1", b"", rng.random() < 0.5, values),
            bodies.Admission(name, b"", rng.choice((b"", token)), knew, 1, number, key),
            bodies.Revocation(name, "h1", marks, knew),
            bodies.Password(rng.randbytes(16), marks, key, b"", b"", knew),
            bodies.Offer(key, 3600, marks, knew),
            bodies.Removal(MAX_VERSION, number),
            bodies.Removal(0),  # no gossiped statement has the kind MEMORY
            bodies.TokenEnd(token, rng.choice((b"", key)), revokes=True),
            bodies.Offer(key, 3600, marks, knew, lease=30),
            bodies.Lease(name, key, 30, token, key, ended=rng.random() < 0.5),
            bodies.Overdue(b"", {name: bodies.OverdueHost(True, b"")}),
            bodies.Adoption(number),
        )
        return by_kind[(kind - 1) % len(by_kind)]


def membership(history: History, host: MembersChannel) -> dict[str, object]:
    view = host.view
    numbers = {other.own.public: history.name(other) for other in history.hosts}
    return {
        "revoked": {numbers.get(key) for key in view.sets.revoked},
        "members": {numbers.get(key) for key in view.present},
        "peer IDs": view.keys,
        "ephemeral": {name for name, other in view.ephemeral.items() if other.is_active},
        "password": view.password,
        "join tokens": {token.public for token in host.commands.join_tokens(history.now)},
    }


def check_cluster(seed: str) -> None:
    history = History(seed)
    rng = history.rng
    history.now = history.now.later(FINAL_AFTER / 1000)  # until then, a new host believes any join time
    # Mostly a senior revoker, which needs no owner key, and a revoked host that has admitted many others.
    signers = [signed.signer for signed in statements_of(history.members[0]) if signed.kind == ADMISSION]
    (revoked,) = rng.choices(
        history.members, [signers.count(host.own.public) ** 2 for host in history.members]
    )
    candidates = [host for host in history.members if host is not revoked]
    revoker = rng.choice((candidates[0], candidates[0], rng.choice(candidates)))
    history.revoke(revoker, revoked)
    revoker.commands.invite(3600, history.now)
    # One host misses the revocation at first, as behind a partition, and passes on what it gets meanwhile.
    others = [host for host in history.members if host.own.public in revoker.view.present]
    late = rng.choice(others)
    informed = [host for host in others if host is revoker or host is not late]
    for host in informed:
        history.deliver(host, statements_of(revoker))
    expected, signer = membership(history, revoker), RevokedSigner(history, revoker)

    for _ in range(BATCHES):
        batch = [signer.statement() for _ in range(12)]
        history.deliver(late, batch)
        for host in informed:
            statements = rng.choice((batch, statements_of(late)))
            history.deliver(host, rng.sample(statements, len(statements)))
            assert membership(history, host) == expected, f"h{history.name(host)} in the cluster {seed}"
    history.deliver(late, statements_of(revoker))
    assert membership(history, late) == expected, f"the late host in the cluster {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_a_revoked_key_changes_nothing_whatever_it_signs(seed: int) -> None:
    for number in range(CLUSTERS):
        check_cluster(f"{seed}/{number}")


def test_a_void_counter_revocation_that_revives_the_revocation_of_a_removed_host() -> None:
    check_cluster("95/1")


MEMBERS_IN_PREVIOUS_RELEASE = """
import pickle, random, sys
from tulle.membership.host_key import HostKey
from tulle.membership.statement_store import StatementStore

stores = [StatementStore(HostKey(bytes(32)), False, random, *host) for host in pickle.load(sys.stdin.buffer)]
views = [(set(s.view.present), set(s.sets.revoked), set(s.view.ephemeral), s.view.changes) for s in stores]
pickle.dump(views, sys.stdout.buffer)
"""


@pytest.mark.slow
def test_the_previous_release_computes_the_same_members_of_an_honest_cluster() -> None:
    disks, views = [], []
    for seed in range(30):
        history = History(f"honest/{seed}")
        for step in Random(seed).sample((history.revoke_any, history.join, history.readmit) * 2, 4):
            step()
        for host in history.members:
            key, view = host.own.public, host.view
            disks.append(([(*at, value) for at, value in history.records[key].items() if value], key))
            views.append((view.present, set(view.sets.revoked), set(view.ephemeral), view.changes))
    old = subprocess.run(
        [sys.executable, "-c", MEMBERS_IN_PREVIOUS_RELEASE],
        input=pickle.dumps(disks),
        env={"PYTHONPATH": str(released_source(PREVIOUS_RELEASE))},
        stdout=subprocess.PIPE,
        check=True,
    )
    assert pickle.loads(old.stdout) == views
