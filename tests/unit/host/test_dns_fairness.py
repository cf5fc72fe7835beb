"""One container with many DNS queries does not keep others from theirs."""

import asyncio
import threading
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import dns.message
import dns.rcode
import pytest
from fake_dns import asking, free_port, resolv_conf, resolver, says, serving, until, world

from problem_codes import provoked_alone
from tulle.host.client_limit import raise_file_limit
from tulle.host.dns import fair_queue, tcp, upstream
from tulle.host.dns.fair_queue import MAX_PENDING, FairQueue
from tulle.host.dns.server import DnsServer
from tulle.problems import Code

HELD = b"held"
"""Names with this label get no answer from the other server."""
NEVER = 3600.0


def answers_some(query: bytes, over_tcp: bool) -> bytes | None:
    return None if HELD in query else says("hello")(query, over_tcp)


def query(name: str) -> bytes:
    return dns.message.make_query(name, "TXT").to_wire()


async def test_the_busiest_container_loses_its_queries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other server's socket must not overflow, so held queries are paced, and never sent again."""
    monkeypatch.setattr(upstream, "NEXT_AFTER", NEVER)
    monkeypatch.setattr(fair_queue, "ABANDONED_AFTER", NEVER)
    raise_file_limit()
    port = free_port()
    async with (
        world(port, only=answers_some) as worlds,
        serving(resolv_conf(tmp_path, "127.0.0.2"), upstream_port=port, timeout=NEVER) as server,
        asking("127.0.0.8") as (loud, refused),
        asking("127.0.0.9") as (quiet, answered),
    ):
        before, forwarded = threading.active_count(), worlds["only"].asked
        for number in range(MAX_PENDING + 100):
            loud.sendto(query(f"n{number}.held.example."), server.listen)
            if number % 10 == 0:
                await until(lambda sent=number + 1: len(forwarded) + refused.replies.qsize() == sent)
        await until(lambda: refused.replies.qsize() == 100)
        for number in range(20):
            quiet.sendto(query(f"n{number}.example."), server.listen)
            reply, _ = await answered.replies.get()
            assert dns.message.from_wire(reply).answer
        assert threading.active_count() <= before
        await until(lambda: refused.replies.qsize() >= 101)  # it made room for the other one
        while not refused.replies.empty():
            reply, _ = refused.replies.get_nowait()
            assert dns.message.from_wire(reply).rcode() == dns.rcode.SERVFAIL
        problem = provoked_alone(Code.DNS_QUERIES_REFUSED, server.problems())
        assert problem.startswith("127.0.0.8 sends more DNS queries than other DNS servers answer")


async def test_a_refused_container_has_the_name_from_its_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    """The endpoints of Docker networks have no name themselves."""
    monkeypatch.setattr(fair_queue, "MAX_PENDING", 1)
    endpoint = object()
    redirects = Mock(locate={IPv4Address("10.32.0.5"): endpoint}.get)
    name_of = {endpoint: "the container web"}.get
    server = DnsServer(
        resolver(), ("127.0.0.1", 0), Path("/nonexistent"), redirects=redirects, name_of=name_of
    )
    for _ in range(2):
        server.upstream.queue.add("10.32.0.5", query("example.org."), Mock(), AsyncMock())
    problem = provoked_alone(Code.DNS_QUERIES_REFUSED, server.problems())
    assert problem.startswith("the container web sends more DNS queries")
    await server.stop()


async def test_a_container_with_many_connections_loses_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tcp, "MAX_CONNECTIONS", 5)
    port = free_port()
    async with (
        world(port, only=answers_some) as worlds,
        serving(resolv_conf(tmp_path, "127.0.0.2"), upstream_port=port) as server,
    ):
        held = query("n.held.example.")
        loud = [await asyncio.open_connection(*server.listen, local_addr=("127.0.0.8", 0)) for _ in range(5)]
        for _, writer in loud:
            writer.write(tcp.framed(held))
        await until(lambda: len(worlds["only"].asked) >= 5)
        reader, writer = await asyncio.open_connection(*server.listen, local_addr=("127.0.0.9", 0))
        writer.write(tcp.framed(query("www.example.")))
        assert dns.message.from_wire(await tcp.receive(reader)).answer
        for _, one in (*loud, (reader, writer)):
            one.close()


async def test_containers_take_turns() -> None:
    queue, order = FairQueue(), list[str]()

    async def forward(client: str) -> None:
        order.append(client)

    for client in ("loud",) * 50 + ("quiet", "other"):
        queue.add(client, b"", lambda _: None, lambda client=client: forward(client))
    await until(lambda: len(order) == 52)
    assert {"quiet", "other"} <= set(order[:3])


async def test_an_abandoned_query_makes_room_for_the_same_container(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a start, queries for the names of an absent host wait much longer than their clients."""
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(fair_queue, "time", Mock(monotonic=clock))
    monkeypatch.setattr(fair_queue, "MAX_PENDING", 1)
    queue, send, forward = FairQueue(), Mock(), AsyncMock()
    queue.add("web", query("db."), send, lambda: asyncio.sleep(NEVER))
    await asyncio.sleep(0)
    assert queue.add("web", query("example.org."), Mock(), forward) is not None
    clock.return_value = 6.0
    assert queue.add("web", query("example.org."), Mock(), forward) is None
    await until(lambda: queue.is_idle)
    forward.assert_awaited_once()
    assert dns.message.from_wire(send.call_args.args[0]).rcode() == dns.rcode.SERVFAIL
