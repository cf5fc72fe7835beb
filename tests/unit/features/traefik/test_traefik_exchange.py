"""Hosts get each other's offers after every change, and send nothing otherwise."""

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from tulle.errors import UserError
from tulle.features.traefik import exchange
from tulle.features.traefik.exchange import Exchange
from tulle.features.traefik.schema import Backend, Offer, OfferRequest
from tulle.host.concurrency import checks
from tulle.resources.traefik import Labelled

TRAEFIK = Offer(proxies=({"proxy": "172.20.0.2"},))


def sites(*networks: str, name: str = "web") -> Offer:
    return Offer(backends=tuple(Backend(Labelled(name, "", {}), {one: "172.20.0.3"}) for one in networks))


class Cluster:
    """Three hosts. ``isolated`` hosts reach no other."""

    def __init__(self) -> None:
        self.hosts: dict[int, Exchange] = {}
        self.handlers: dict[int, Any] = {}
        self.isolated: set[int] = set()
        self._peers = {host: SimpleNamespace(uid=0) for host in (1, 2, 3)}
        self._calls: list[tuple[int, int]] = []
        self._tasks: list[asyncio.Task[None]] = []
        for host in self._peers:
            self.start(host, Offer())

    def start(self, me: int, offer: Offer | None) -> None:
        def others() -> list[int]:
            return [peer for peer in self._peers if peer != me and not {me, peer} & self.isolated]

        async def call(peer: int, subject: Any, body: object) -> Any:
            self._calls.append((me, peer))
            response = await self.handlers[peer](msgspec.convert(msgspec.to_builtins(body), subject.request))
            await asyncio.sleep(0)
            return msgspec.convert(msgspec.to_builtins(response), subject.response)

        hosts = SimpleNamespace(me=me, others=others, is_connected=lambda peer: peer in others())
        node = SimpleNamespace(hosts=hosts, mesh=SimpleNamespace(peers=lambda: self._peers))
        runner: Any = SimpleNamespace(
            node=node, spawn=lambda work: self._tasks.append(asyncio.create_task(work))
        )
        rpc: Any = SimpleNamespace(call=call, serve=lambda _, handler: self.handlers.update({me: handler}))
        self._peers[me].uid += 1
        self.hosts[me] = Exchange(runner, rpc, lambda: None)
        if offer is not None:
            self.hosts[me].publish(offer)

    async def converge(self) -> list[tuple[int, int]]:
        """Returns the sender and receiver of each request since the last call."""
        for host in self.hosts.values():
            host.reconcile()
        while self._tasks:
            await self._tasks.pop()
        calls, self._calls = self._calls, []
        return calls


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(checks, "RETRY_DELAY", 0.001)
    monkeypatch.setattr(exchange, "PACE", 0)
    made = Cluster()
    made.hosts[2].publish(sites("proxy", "office"))
    assert await made.converge() == [], "without a Traefik"
    made.hosts[1].publish(TRAEFIK)
    await made.converge()
    return made


async def test_labels_go_only_to_a_traefik_on_their_network(cluster: Cluster) -> None:
    assert [host.offers for host in cluster.hosts.values()] == [
        {2: sites("proxy")},
        {1: TRAEFIK},
        {1: TRAEFIK},
    ]
    assert await cluster.converge() == []
    cluster.hosts[2].publish(Offer())
    assert await cluster.converge() == [(2, 1), (1, 2)]
    assert cluster.hosts[1].offers == {}


@pytest.mark.parametrize("delay", range(8))
async def test_a_change_during_a_request_is_not_lost(cluster: Cluster, delay: int) -> None:
    cluster.hosts[2].publish(sites("proxy", name="brief"))
    for _ in range(delay):
        await asyncio.sleep(0)
    cluster.hosts[2].publish(sites("proxy", "office"))
    await cluster.converge()
    assert cluster.hosts[1].offers == {2: sites("proxy")}


@pytest.mark.parametrize("host", [1, 2])
@pytest.mark.parametrize("restarts", [False, True])
async def test_removals_arrive_after_a_partition_or_restart(
    cluster: Cluster, host: int, restarts: bool
) -> None:
    if restarts:
        cluster.start(host, Offer())
    else:
        cluster.isolated = {host}
        cluster.hosts[host].publish(Offer())
        await cluster.converge()
        cluster.isolated = set()
    await cluster.converge()
    assert not any(host in other.offers for other in cluster.hosts.values())


async def test_a_host_that_refuses_keeps_its_backends_and_is_reported(cluster: Cluster) -> None:
    cluster.start(2, None)
    cluster.hosts[1].reconcile()
    while not cluster.hosts[1].errors():  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    assert cluster.hosts[1].offers == {2: sites("proxy")}
    cluster.hosts[2].publish(sites("proxy", name="new"))
    await cluster.converge()
    assert (cluster.hosts[1].offers, cluster.hosts[1].errors()) == ({2: sites("proxy", name="new")}, {})


async def test_a_request_for_an_unknown_host_is_refused(cluster: Cluster) -> None:
    with pytest.raises(UserError, match="not connected"):
        await cluster.handlers[2](OfferRequest(host=9, networks=["proxy"], changed=True))
