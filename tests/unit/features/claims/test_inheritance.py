"""Which claims of an unreachable host stop this host, and which are its own from a previous peer ID."""

from unittest.mock import MagicMock, Mock

import pytest

from tulle.features.claims import inheritance
from tulle.features.claims.inheritance import Inheritance
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.subjects import Subject
from tulle.host.concurrency.timers import Timers
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import Claim, ClaimKind, HostRecord, Location

ME, OTHER = PeerName(2), PeerName(1)
DB = Subject(ClaimKind.DATA, "shop", "db")
HERE = Location("/srv/shop", "/", "of this disk")


class ThisHost:
    """It has received the claim of ``OTHER`` on a directory."""

    def __init__(self, location: Location) -> None:
        other, now = ContainersChannel(HostRecord(host=OTHER)), Instant(0.0, 0.0)
        other.claim(Claim(kind=DB.kind, project=DB.project, subject=DB.name, locations=(location,)))
        self.connected = {ME}
        node = MagicMock(containers=ContainersChannel(HostRecord(host=ME)))
        node.hosts.me, node.hosts.is_connected = ME, self.connected.__contains__
        for payload in other.encode_all("weave", now):
            node.containers.merge("weave", payload, OTHER, False, now)
        self._ledger = Ledger(node)
        self._inheritance = Inheritance(Mock(runner=Mock(node=node), records=[]), self._ledger, Timers())

    async def may_start(self) -> bool:
        await self._inheritance.reconcile({})
        return not self._ledger.owners_elsewhere(DB)


@pytest.fixture(autouse=True)
def disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inheritance, "locate", {HERE.path: HERE}.get)


async def test_the_claim_of_an_unreachable_host_applies() -> None:
    assert not await ThisHost(Location(HERE.path, "/", "of another disk")).may_start()


async def test_a_claim_on_this_hosts_data_is_inherited_unless_its_host_is_connected() -> None:
    host = ThisHost(HERE)
    assert await host.may_start()
    host.connected.add(OTHER)
    assert not await host.may_start()
    host.connected.remove(OTHER)  # the previous peer ID has only now timed out
    assert await host.may_start()


async def test_a_clone_does_not_take_over_when_the_original_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inheritance, "CLONE_AFTER", -1)
    host = ThisHost(HERE)
    host.connected.add(OTHER)
    assert not await host.may_start()
    host.connected.remove(OTHER)
    assert not await host.may_start()
