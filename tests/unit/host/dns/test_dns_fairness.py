"""One container with many DNS queries does not keep others from theirs."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from random import Random
from unittest.mock import Mock

import dns.message
import dns.rcode
import pytest

from host.dns.fake_dns import (
    NOW,
    asking,
    free_port,
    named,
    resolv_conf,
    resolver,
    says,
    serving,
    until,
    world,
)
from testlib.problem_codes import provoked_alone
from testlib.stand_ins import UNUSED
from tulle.host.dns import fair_queue, tcp, upstream
from tulle.host.dns.fair_queue import MAX_PENDING, FairQueue
from tulle.host.dns.server import DnsServer
from tulle.host.sockets.client_limit import raise_file_limit
from tulle.names.nameserver import Nameserver
from tulle.names.resolver import Resolver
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
        server.upstream.queue.add("10.32.0.5", query("example.org."), UNUSED, UNUSED)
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


@asynccontextmanager
async def learning(tmp_path: Path) -> AsyncIterator[tuple[DnsServer, Nameserver]]:
    """The server of a new daemon, which holds the queries for unknown names."""
    port, names = free_port(), named()
    names.learn(NOW)
    path = resolv_conf(tmp_path, "127.0.0.2")
    server = DnsServer(Resolver(names, 1, Random(1)), ("127.0.0.1", 0), path, NEVER, port)
    async with world(port, only=says("hello")):
        await server.start()
        try:
            yield server, names
        finally:
            await server.stop()


async def test_queries_that_wait_for_other_hosts_are_not_refused_and_displace_no_external_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fair_queue, "MAX_PENDING", 4)
    waiting = [dns.message.make_query("far", "A", id=number) for number in range(20)]
    async with learning(tmp_path) as (server, names), asking() as (client, received):
        for message in waiting:
            client.sendto(message.to_wire(), server.listen)
        client.sendto(query("www.example."), server.listen)
        reply = dns.message.from_wire((await received.replies.get())[0])
        assert reply.answer[0].name.to_text() == "www.example."
        assert server.problems() == []
        names.add("far", "far", IPv4Address("10.32.0.7"), NOW)
        replies = [dns.message.from_wire((await received.replies.get())[0]) for _ in range(4)]
        assert {reply.id for reply in replies if reply.answer} == {16, 17, 18, 19}


async def test_a_connection_that_waits_for_other_hosts_makes_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tcp, "MAX_CONNECTIONS", 1)
    async with learning(tmp_path) as (server, _):
        _, waiting = await asyncio.open_connection(*server.listen)
        waiting.write(tcp.framed(dns.message.make_query("far", "A").to_wire()))
        await until(lambda: any(port.queries for port in server.ports))
        reader, writer = await asyncio.open_connection(*server.listen)
        writer.write(tcp.framed(query("www.example.")))
        assert dns.message.from_wire(await tcp.receive(reader)).answer
        for one in (waiting, writer):
            one.close()
        await until(lambda: server.is_idle)
