"""Hosts that call each other directly. Gossip arrives only when a test delivers it."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tulle.core.networks import creation_lock
from tulle.core.networks.creation_lock import CreationLock
from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import Network
from tulle.node.hosts import Role

SHOP = Network(name="shop", subnet="172.18.0.0/16")


class Member:
    """A row of the table of hosts, and that host's end of the RPC."""

    def __init__(self, cluster: list[Member]) -> None:
        self.id, self._cluster = PeerName(len(cluster)), cluster
        self.role, self.version = Role.PERMANENT, "0.17.0"
        self.connected, self.responds, self.has_left = True, True, False
        self.channel = NetworkChannel(self.id)
        hosts = SimpleNamespace(me=self.id, all=lambda: cluster, has_left=lambda peer: cluster[peer].has_left)
        self.lock = CreationLock(cast(Any, hosts), lambda: self.channel, cast(Any, self))

    def serve(self, subject: object, handler: Any) -> None:
        self.handler = handler

    async def call(self, peer: PeerName, subject: object, body: object, timeout: float) -> Any:
        if not self._cluster[peer].responds:
            raise UserError("no response")
        return await self._cluster[peer].handler(body)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> list[Member]:
    monkeypatch.setattr(creation_lock, "TIMEOUT", 60)
    monkeypatch.setattr(creation_lock, "MAX_DEFERRAL", 60)
    members: list[Member] = []
    while len(members) < 3:
        members.append(Member(members))
    return members


async def test_concurrent_creations_take_turns(cluster: list[Member]) -> None:
    async def create(member: Member) -> None:
        await member.lock.request("new")
        await asyncio.sleep(0.01)
        assert [other for other in cluster if other.lock.is_held("new")] == [member]
        member.lock.release("new")

    await asyncio.gather(*map(create, cluster))


async def test_the_holder_knows_all_networks(cluster: list[Member]) -> None:
    first, second, _ = cluster
    first.channel.create(SHOP, now())
    request = asyncio.create_task(second.lock.request("new"))
    await asyncio.sleep(0.05)
    assert not request.done()
    (gossip,) = first.channel.encode_all("weave", now())
    second.channel.merge("weave", gossip, first.id, True, now())
    await request
    assert second.lock.is_held("new")


async def test_a_slow_holder_loses_the_lock(cluster: list[Member], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation_lock, "MAX_DEFERRAL", 0)
    for member in cluster:
        await member.lock.request("new")
    assert not any(member.lock.is_held("new") for member in cluster)


@pytest.mark.parametrize(
    ("silent_host", "is_held"),
    [
        ({}, False),
        ({"connected": False}, False),
        ({"connected": False, "role": Role.KEYLESS, "version": ""}, False),
        ({"role": Role.KEYLESS, "version": "0.16.0"}, False),
        ({"role": Role.KEYLESS, "version": ""}, True),
        ({"role": Role.EPHEMERAL}, True),
        ({"connected": False, "has_left": True}, True),
    ],
)
async def test_all_permanent_hosts_must_respond(
    cluster: list[Member], silent_host: dict[str, object], is_held: bool
) -> None:
    vars(cluster[2]).update(silent_host, responds=False)
    await cluster[0].lock.request("new")
    assert cluster[0].lock.is_held("new") == is_held
