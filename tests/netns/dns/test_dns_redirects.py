"""Redirected DNS queries: tulle answers for its own names, and the container's server for all others."""

import asyncio
import random
import socket
import struct
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from threading import Event, Thread
from typing import Any
from unittest.mock import patch

import dns.message
import dns.rcode
import dns.rrset
import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.namespace import NETNS_CONFIGURATION, Namespace
from netns.support import Run, setting, wait_for_ipv6, wait_for_links
from testlib.problem_codes import provoked_alone
from tulle.host.concurrency import failures
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.existing_veths import list_endpoints
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, Wiring
from tulle.host.dns import (
    container_probes,
    fair_queue,
    redirect_rules,
    redirect_setup,
    redirected_queries,
    redirects,
)
from tulle.host.dns.container_probes import ContainerProbes
from tulle.host.dns.fair_queue import MAX_PENDING
from tulle.host.dns.redirect_rules import MARK, TABLE
from tulle.host.dns.redirected_queries import RedirectedQueries
from tulle.host.dns.redirects import Redirects
from tulle.host.dns.server import DnsServer
from tulle.host.dns.upstream import Upstream
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER, RESOLVER_6
from tulle.host.nftables import encoder
from tulle.host.sockets.client_limit import raise_file_limit
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.names.resolver import Resolver
from tulle.networks.endpoints import DOCKER_NETWORK, Container, Endpoint
from tulle.networks.network import Network
from tulle.problems import Code

pytestmark = pytest.mark.slow

ENGINES = "127.0.0.11"
"""Where Docker's own resolver is, in its containers."""

OVER_IPV6 = "fd00:5::53"

WEB, OWN, HOSTS = (IPv4Address(text) for text in ("10.32.0.99", "192.0.2.2", "192.0.2.3"))
HERE = IPv4Address("10.32.0.5")


@contextmanager
def other_server(space: Namespace, address: str, knows: IPv4Address) -> Iterator[None]:
    """A DNS server that has every name in the Internet, and ``neighbour``; over UDP and TCP."""

    def answer(query: bytes) -> bytes:
        response = dns.message.make_response(dns.message.from_wire(query))
        name = response.question[0].name
        if (len(name.labels) > 2 and name.labels[-2].isalpha()) or name.labels[0] == b"neighbour":
            response.answer.append(dns.rrset.from_text(name, 1, "IN", "A", str(knows)))
        else:
            response.set_rcode(dns.rcode.NXDOMAIN)
        return response.to_wire()

    def serve_udp() -> None:
        while (heard := udp.recvfrom(4096))[0]:
            udp.sendto(answer(heard[0]), heard[1])

    def serve_tcp() -> None:
        while True:
            connection, _ = tcp.accept()
            with connection, connection.makefile("rb") as stream:
                size = stream.read(2)
                if not size:
                    return
                reply = answer(stream.read(int.from_bytes(size, "big")))
                connection.sendall(struct.pack("!H", len(reply)) + reply)

    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    udp, tcp = space.socket(family), space.socket(family, socket.SOCK_STREAM)
    for each in (udp, tcp):
        each.settimeout(None)  # nobody knows when the next query comes
        each.bind((address, 53))
    tcp.listen()
    threads = [Thread(target=serve_udp), Thread(target=serve_tcp)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        with space.socket(family) as end, space.socket(family, socket.SOCK_STREAM) as last:
            for each in (end, last):
                each.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
                each.connect((address, 53))
            end.send(b"")
        for thread in threads:
            thread.join()
        udp.close()
        tcp.close()


@asynccontextmanager
async def daemon(
    wiring: VethConfig, resolv_conf: Path, domain: str = "tulle.internal", is_new: bool = False
) -> AsyncIterator[tuple[Veths, RedirectedQueries]]:
    """The part of a daemon that has to do with this."""
    names = Nameserver(PeerName(1), domain)
    if is_new:
        names.learn(Instant(0, 0))
    names.add("c", "web", WEB, Instant(0, 0))
    names.add("c", f"web.1.{domain}", WEB, Instant(0, 0))
    for address in (HERE, WEB):
        names.add("c", f"both.db.{domain}", address, Instant(0, 0))
    redirects = Redirects(wiring.bridge, DEFAULT_RESOLVER)
    resolver = Resolver(names, 1, random.Random(1), first=True)
    raise_file_limit()
    upstream = Upstream(resolv_conf, 5, lambda _: False)
    queries = RedirectedQueries(DEFAULT_RESOLVER, resolver, upstream, redirects)
    over_ipv6 = RedirectedQueries(RESOLVER_6, resolver, upstream, redirects)
    veths = Veths(wiring)
    veths.events.configured.subscribe(Subscriber.DNS_REDIRECTS, redirects.prepare)
    veths.events.changed.subscribe(Subscriber.DNS_REDIRECTS, redirects.changed)
    veths.events.starting.subscribe(Subscriber.DNS_REDIRECTS, redirects.wait_installed)
    await queries.start()
    await over_ipv6.start()
    await redirects.start()
    await veths.start()
    try:
        yield veths, queries
    finally:
        veths.stop()
        await redirects.stop()
        await queries.stop()
        await over_ipv6.stop()


@asynccontextmanager
async def probing(
    queries: RedirectedQueries, interval: float = 0.1, domain: str | None = None
) -> AsyncIterator[ContainerProbes]:
    """Probe the containers of this ``daemon``, more often than usual."""
    probes = ContainerProbes(
        queries.redirects, [queries.udp], lambda endpoint: endpoint.container.shown, domain
    )
    with patch.multiple(container_probes, INTERVAL=interval, SHORT_INTERVAL=0.05):
        task = asyncio.create_task(probes.run())
        try:
            yield probes
        finally:
            task.cancel()
            await asyncio.wait([task])


async def eventually(condition: Callable[[], object], what: str) -> None:
    await asyncio.to_thread(wait_until, condition, what=what)


Serve = Callable[[Callable[[Veths, RedirectedQueries], Coroutine[Any, Any, None]]], None]


@pytest.fixture
def serve(run: Run, wiring: VethConfig, tmp_path: Path) -> Serve:
    """Runs something in a daemon whose host has a DNS server of its own."""

    def serve(work: Callable[[Veths, RedirectedQueries], Coroutine[Any, Any, None]]) -> None:
        async def life() -> None:
            async with daemon(wiring, tmp_path / "resolv.conf") as parts:
                await work(*parts)

        run(life())

    return serve


@pytest.fixture
def asks(container: Space) -> Iterator[Callable[[str], None]]:
    """Has the container use a server."""
    file = NETNS_CONFIGURATION / container.name / "resolv.conf"
    file.parent.mkdir(parents=True)
    yield lambda server: file.write_text(f"nameserver {server}\n") and None
    file.unlink()
    file.parent.rmdir()


def is_running(container: Space, timer: str) -> bool:
    return "expires" in container.run("nft", "list", "set", "inet", TABLE, timer).stdout


def end_grace_period(container: Space) -> None:
    """Instead of waiting for it."""
    wait_until(lambda: not is_running(container, "alive"), 60, what="the lease has ended")
    container.nft(f"flush set inet {TABLE} grace")


@pytest.mark.parametrize("server", [ENGINES, OVER_IPV6])
def test_tulle_answers_its_own_names_and_the_other_server_the_rest(
    serve: Serve, run: Run, wiring: VethConfig, container: Space, asks: Callable[[str], None], server: str
) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        assert await asyncio.to_thread(found) == ([WEB], [WEB], [WEB], [OWN], [OWN])
        for way in ("+notcp", "+tcp"):
            for name, address in (("web", WEB), ("web.1", WEB), ("neighbour", OWN)):
                said = await asyncio.to_thread(container.run, "dig", "+short", way, f"@{server}", name)
                assert said.stdout == f"{address}\n"

    async def again(veths: Veths, queries: RedirectedQueries) -> None:
        """The next daemon renews the rules of its containers in the background."""
        await asyncio.to_thread(wait_until, lambda: container.resolve("web"))
        await work(veths, queries)

    def found() -> tuple[list[IPv4Address], ...]:
        names = ("web", "web.tulle.internal", "web.1", "neighbour", "www.example")
        return tuple(map(container.resolve, names))

    asks(server)
    container.ip(f"address add {OVER_IPV6} dev lo nodad")
    with other_server(container, server, OWN):
        for life in (work, again):
            serve(life)
            end_grace_period(container)
            assert (container.resolve("web"), container.resolve("neighbour")) == ([], [OWN])
        run(redirects.remove_all(wiring.bridge))
        assert container.run("nft", "list", "ruleset").stdout == ""
        assert setting(container, "ipv4/conf/all/route_localnet") == "0"
        assert "53" not in container.run("ip", "rule").stdout + container.run("ip", "-6", "rule").stdout


@pytest.mark.parametrize("server", [ENGINES, "192.0.2.77", "2001:db8::53", "::1"])
def test_a_container_that_leaves_one_of_its_networks_finds_names(
    serve: Serve, container: Space, asks: Callable[[str], None], server: str
) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        box = await find_container(container.reference)
        there = [await veths.connect(box, [IPv4Interface("10.32.0.5/12")])]
        for leaving in (1, 0):  # the last one and the first one
            address, mac = IPv4Interface(f"10.50.{leaving}.5/24"), f"02:00:00:00:01:0{leaving}"
            other = Network(name=f"n{leaving}", subnet=str(address.network))
            there.append(await veths.connect(box, [address], Wiring(other, mac=mac)))
            assert await asyncio.to_thread(container.resolve, "web") == [WEB]
            await veths.remove(there.pop(leaving))
            await asyncio.to_thread(
                wait_until, lambda: container.resolve("web") == [WEB], what="web is found"
            )

    asks(server)
    serve(work)


@pytest.mark.parametrize("server", ["192.0.2.77", "127.0.0.53", "2001:db8::53", "::1"])
def test_an_unreachable_server_is_replaced_by_the_hosts_server(
    serve: Serve, host: Namespace, container: Space, asks: Callable[[str], None], server: str
) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]
        assert await asyncio.to_thread(container.resolve, "www.example") == [HOSTS]
        for way in ("+notcp", "+tcp"):
            odd = ("dig", way, "+tries=1", "+time=60", f"@{server}", "version.bind", "TXT", "CH")
            assert "NOTIMP" in (await asyncio.to_thread(container.run, *odd)).stdout

    asks(server)
    with other_server(host, "127.0.0.1", HOSTS):
        serve(work)


@pytest.mark.parametrize("reason", ["another network", "a firewall"])
def test_queries_for_an_unreachable_server_do_not_leave_the_host(
    serve: Serve, host: Namespace, container: Space, asks: Callable[[str], None], reason: str
) -> None:
    """As in a container with a VPN client that has not started its resolver yet."""

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]
        for way in ("+notcp", "+tcp"):
            ask = ("dig", way, "+tries=1", "+time=60", "@127.0.0.1", "www.example")
            assert "SERVFAIL" in (await asyncio.to_thread(container.run, *ask)).stdout

    asks("127.0.0.1")
    if reason == "a firewall":
        policy = "type filter hook output priority 0; policy drop; oifname lo accept"
        container.nft(f"table inet f {{ chain o {{ {policy}; }}; }}")
    else:
        container.ip("link add wan type veth peer name far", "address add 192.0.2.9/24 dev wan")
    with other_server(host, "127.0.0.1", HOSTS):
        serve(work)


def test_the_engine_gets_only_names_of_neighbours_from_internal_networks(
    serve: Serve,
    host: Namespace,
    container: Space,
    asks: Callable[[str], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its resolver runs on the host, and may ask others."""

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        wait_for_links(host, container)
        for way in ("+notcp", "+tcp"):
            ask = ("dig", way, "+tries=1", "+time=60", f"@{ENGINES}")
            for name, expected in (("web", str(WEB)), ("neighbour", str(OWN)), ("www.example", "SERVFAIL")):
                assert expected in (await asyncio.to_thread(container.run, *ask, name)).stdout
        container.ip("link add wan type veth peer name far", "address add 192.0.2.9/24 dev wan")
        assert await asyncio.to_thread(container.resolve, "www.example") == [OWN]

    monkeypatch.setattr(Resolver, "stays_inside", lambda *_: True)
    asks(ENGINES)
    with other_server(container, ENGINES, OWN):
        serve(work)


@pytest.mark.gate
@pytest.mark.parametrize("options", ["", "options ndots:1\n", "options ndots:0\n"])
def test_search_domains_hide_no_containers(
    serve: Serve, container: Space, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another server answers all names in both domains, as with wildcard records."""
    monkeypatch.setattr("tulle.host.dns.search_domains.UPSTREAM_TIMEOUT", 60)  # a late answer counts as none

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]
        assert await asyncio.to_thread(container.resolve, "mail.corp.example") == [OWN]
        in_full = await asyncio.to_thread(container.resolve, "web.corp.example")
        assert in_full == [OWN]
        assert await asyncio.to_thread(container.resolve, "web.example") == [OWN]

    file = NETNS_CONFIGURATION / container.name / "resolv.conf"
    file.parent.mkdir(parents=True)
    file.write_text(f"search other.example corp.example\nnameserver {ENGINES}\n{options}")
    try:
        with other_server(container, ENGINES, OWN):
            serve(work)
    finally:
        file.unlink()
        file.parent.rmdir()


def test_no_container_answers_for_a_service_of_kubernetes(serve: Serve, container: Space) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        for name in ("web", "web.shop.svc.cluster.local"):
            assert await asyncio.to_thread(container.resolve, name) == [OWN]

    file = NETNS_CONFIGURATION / container.name / "resolv.conf"
    file.parent.mkdir(parents=True)
    search = "shop.svc.cluster.local svc.cluster.local cluster.local"
    file.write_text(f"search {search}\nnameserver {ENGINES}\noptions ndots:5\n")
    try:
        with other_server(container, ENGINES, OWN):
            serve(work)
    finally:
        file.unlink()
        file.parent.rmdir()


def test_the_containers_of_all_hosts_are_found_where_docker_knows_those_of_one(
    serve: Serve, container: Space, asks: Callable[[str], None]
) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface(f"{HERE}/12")])
        assert sorted(await asyncio.to_thread(container.resolve, "both.db")) == [HERE, WEB]

    asks(ENGINES)
    with other_server(container, ENGINES, HERE):
        serve(work)


def test_names_with_dots_are_found_while_other_servers_do_not_answer(
    serve: Serve, host: Namespace, container: Space, asks: Callable[[str], None]
) -> None:
    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        wait_for_links(host, container)
        for way in ("+notcp", "+tcp"):
            ask = ("dig", "+short", "+tries=1", "+time=60", way, f"@{ENGINES}", "web.1")
            assert (await asyncio.to_thread(container.run, *ask)).stdout == f"{WEB}\n"

    asks(ENGINES)
    with container.socket() as udp, container.socket(kind=socket.SOCK_STREAM) as tcp:
        for silent in (udp, tcp):
            silent.bind((ENGINES, 53))
        tcp.listen()
        serve(work)


def test_a_container_whose_server_is_dead_does_not_block_other_containers(
    serve: Serve,
    host: Namespace,
    container: Space,
    make_container: Callable[[], Space],
    asks: Callable[[str], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(redirected_queries, "TIMEOUT", None)  # or a slow machine never fills the queue
    loud = make_container()
    query = dns.message.make_query("www.example", "A").to_wire()

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        for number, box in enumerate((container, loud), start=5):
            await veths.connect(await find_container(box.reference), [IPv4Interface(f"10.32.0.{number}/12")])
        wait_for_links(host, container, loud)
        with loud.socket() as client:
            client.connect((ENGINES, 53))
            client.setblocking(False)
            for _ in range(2 * MAX_PENDING):
                client.send(query)
                await asyncio.sleep(0)
            refused = await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 512), 60)
            assert dns.message.from_wire(refused).rcode() == dns.rcode.SERVFAIL
            assert await asyncio.to_thread(container.resolve, "www.example") == [OWN]

    asks(ENGINES)
    with other_server(container, ENGINES, OWN), loud.socket() as silent:
        silent.bind((ENGINES, 53))
        serve(work)


@pytest.mark.parametrize("name", ["far.tulle.internal", "far"])
def test_queries_that_wait_for_other_hosts_displace_no_external_name(
    run: Run, wiring: VethConfig, container: Space, asks: Callable[[str], None], tmp_path: Path, name: str
) -> None:
    """A name without dots is held only after the container's own server has denied it."""

    async def work() -> None:
        async with daemon(wiring, tmp_path / "resolv.conf", is_new=True) as (veths, _):
            await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
            # A new link drops packets for a moment, and this client does not repeat its queries.
            await eventually(lambda: container.resolve("www.example") == [OWN], "the link works")
            with container.socket() as client:
                client.connect((ENGINES, 53))
                client.setblocking(False)
                for asked in [name] * 20 + ["www.example"]:
                    client.send(dns.message.make_query(asked, "A").to_wire())
                reply = dns.message.from_wire(await asyncio.get_running_loop().sock_recv(client, 512))
            assert [answer.name.to_text() for answer in reply.answer] == ["www.example."]

    asks(ENGINES)
    with other_server(container, ENGINES, OWN), patch.object(fair_queue, "MAX_PENDING", 4):
        run(work())


@pytest.mark.parametrize("transport", ["+notcp", "+tcp"])
def test_once_the_daemon_is_dead_queries_wait_and_then_go_to_the_other_server(
    serve: Serve, host: Namespace, container: Space, asks: Callable[[str], None], transport: str
) -> None:
    def dig(seconds: int) -> str:
        words = "dig", transport, "+tries=1", f"+time={seconds}", f"@{ENGINES}", "web"
        return container.run(*words, check=False).stdout

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        wait_for_links(host, container)
        await queries.stop()  # as the kernel does when it ends the process
        assert is_running(container, "alive")
        said = await asyncio.to_thread(dig, 1)
        assert "timed out" in said
        assert "refused" not in said
        await asyncio.to_thread(end_grace_period, container)
        assert await asyncio.to_thread(container.resolve, "www.example") == [OWN]
        assert "NXDOMAIN" in await asyncio.to_thread(dig, 60)

    asks(ENGINES)
    with other_server(container, ENGINES, OWN), patch.object(redirects, "RENEWAL_INTERVAL", 3600):
        serve(work)


@pytest.mark.gate
@pytest.mark.parametrize("server", [ENGINES, OVER_IPV6])
def test_no_other_server_gets_a_nearest_name(
    serve: Serve, container: Space, asks: Callable[[str], None], server: str
) -> None:
    def resolved() -> list[str]:
        names = "nearest.app", "NeaRest.io", "nearest.travelersinsurance", "nearest.app.example", "near.app"
        dig = "dig", "+short", "+tries=1", "+time=2", f"@{server}"
        return [name for name in names if str(OWN) in container.run(*dig, name, check=False).stdout]

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        await eventually(lambda: resolved() == external, "with a daemon")
        (endpoint,) = queries.redirects.endpoints()
        assert await queries.redirects.suspend(endpoint, True)
        await eventually(lambda: resolved() == external, "while a firewall blocks the daemon")
        assert await queries.redirects.suspend(endpoint, False)

    external = ["nearest.app.example", "near.app"]
    asks(server)
    container.ip(f"address add {OVER_IPV6} dev lo nodad")
    with other_server(container, server, OWN):
        serve(work)
        end_grace_period(container)
        wait_until(lambda: resolved() == external, what="without a daemon")


@pytest.mark.parametrize("command", ["nft flush ruleset", "sysctl -w net.ipv4.conf.all.route_localnet=0"])
def test_rules_that_another_process_removed_are_restored(
    serve: Serve, container: Space, asks: Callable[[str], None], command: str
) -> None:
    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        async with probing(queries) as probes:
            await eventually(probes.served, "the first probe")
            probes.server_of = lambda endpoint: IPv4Address(ENGINES)  # as on a Docker network
            await asyncio.to_thread(container.run, *command.split())
            await eventually(lambda: container.resolve("web") == [WEB], "web is found")

    asks(ENGINES)
    with other_server(container, ENGINES, OWN):
        serve(work)
    container.inside(redirect_setup.remove)
    assert container.run("sysctl", "-n", "net.ipv4.conf.all.route_localnet").stdout == "0\n"


@pytest.mark.parametrize("transport", ["+notcp", "+tcp"])
@pytest.mark.parametrize("server", [ENGINES, OVER_IPV6])
def test_a_query_does_not_inherit_the_path_of_an_earlier_flow_with_its_port(
    serve: Serve, host: Namespace, container: Space, server: str, transport: str
) -> None:
    """The earlier flow is a query that the daemon has forwarded to a silent server."""
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    kind = socket.SOCK_STREAM if transport == "+tcp" else socket.SOCK_DGRAM

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        wait_for_links(host, container)
        wait_for_ipv6(host, container)
        with container.socket(family, kind) as forwarded, suppress(TimeoutError):
            forwarded.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
            forwarded.settimeout(0.05)
            forwarded.bind(("", 40000))
            forwarded.connect((server, 53))
            forwarded.send(dns.message.make_query("www.example", "A").to_wire())
        source = f"{server if ':' in server else '127.0.0.1'}#40000"
        ask = "dig", "+short", "+tries=1", "+time=20", transport, "-b", source, f"@{server}", "web"
        assert (await asyncio.to_thread(container.run, *ask)).stdout == f"{WEB}\n"

    container.ip(f"address add {OVER_IPV6} dev lo nodad")
    silent = f"type filter hook input priority 0; meta mark {MARK} drop"
    container.nft(f"table inet f {{ chain i {{ {silent}; }}; }}")
    serve(work)


def test_a_socket_follows_the_end_and_the_return_of_the_redirection(serve: Serve, container: Space) -> None:
    """nginx keeps one socket for all its queries."""

    def rcode() -> int:
        client.send(dns.message.make_query("web", "A").to_wire())
        return dns.message.from_wire(client.recv(512)).rcode()

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        await eventually(lambda: rcode() == dns.rcode.NOERROR, "our answer")

    with other_server(container, ENGINES, OWN), container.socket() as client:
        client.connect((ENGINES, 53))
        for _ in range(2):
            serve(work)
            end_grace_period(container)
            assert rcode() == dns.rcode.NXDOMAIN


@pytest.mark.parametrize(
    ("hook", "rule"),
    [
        ("output", "fib daddr type != local reject"),
        ("input", "iifname != lo drop"),
    ],
)
def test_a_container_that_does_not_reach_our_server_asks_its_own_and_is_reported(
    serve: Serve, container: Space, asks: Callable[[str], None], hook: str, rule: str
) -> None:
    async def block(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        async with probing(queries) as probes:
            await eventually(probes.served, "the first probe")
            assert not probes.problems()
            container.nft(f"table inet f {{ chain c {{ type filter hook {hook} priority 0; {rule}; }}; }}")
            await eventually(
                lambda: "suspended" in container.run("nft", "list", "tables").stdout, "the bypass"
            )
            assert container.name in provoked_alone(Code.DNS_BYPASSED, probes.problems())
            probes.has_full_table = lambda: True
            assert not probes.problems(), "a full conntrack table fails the probes too"

    async def allow(_veths: Veths, queries: RedirectedQueries) -> None:
        await eventually(lambda: is_running(container, "alive"), "the new daemon's lease")
        async with probing(queries) as probes:
            await eventually(probes.problems, "the new daemon's report")
            assert await asyncio.to_thread(container.resolve, "www.example") == [OWN]
            remedy = "ip daddr 169.254.53.53 th dport 5354 accept"
            if hook == "input":
                remedy = "ip saddr 169.254.53.53 th sport 5354 accept"
            container.nft(f"insert rule inet f c {remedy}")
            await eventually(lambda: container.resolve("web") == [WEB], "web is found")
            assert not probes.problems()

    asks(ENGINES)
    with other_server(container, ENGINES, OWN):
        serve(block)
        assert container.resolve("neighbour") == [OWN], "no grace period"
        serve(allow)


def test_a_stop_during_a_probe_leaves_no_socket_in_the_container(serve: Serve, container: Space) -> None:
    send, sending, sent = container_probes._send, Event(), []

    def send_late(*arguments: Any) -> object:
        sending.set()
        Event().wait(0.3)
        sent.append(send(*arguments))
        return sent[-1]

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        with patch.object(container_probes, "_send", send_late):
            async with probing(queries):
                await eventually(sending.is_set, "a probe begins")
        await eventually(lambda: sent, "the probe is sent")
        assert {probe.fileno() for probe in sent} == {-1}

    serve(work)


def test_the_redirection_resumes_soon_after_a_short_outage(serve: Serve, container: Space) -> None:
    """It does not wait for the next round of all containers: names of other hosts are denied meanwhile."""

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        container.nft("table inet f { chain c { type filter hook output priority 0; policy drop; }; }")
        async with probing(queries, interval=3600) as probes:
            await eventually(probes.problems, "the report")
            container.nft("delete table inet f")
            await eventually(probes.served, "the redirection resumes")

    serve(work)


@pytest.mark.gate
def test_a_kill_switch_that_follows_the_manual_leaks_no_query(
    serve: Serve, host: Namespace, container: Space, asks: Callable[[str], None]
) -> None:
    """The VPN is down, and so is the container's own resolver."""
    manual = (Path(__file__).parents[3] / "docs/reference/vpn-containers.md").read_text()
    remedy = manual.partition("## Permit container names")[2].split("```")[1].removeprefix("sh")
    kill_switch = (
        "iptables -P OUTPUT DROP; iptables -A OUTPUT -o lo -j ACCEPT;"
        " iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT"
    )

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        container.run("sh", "-ec", f"{kill_switch}; {remedy}")
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]
        assert await asyncio.to_thread(container.resolve, "www.example") == []

    asks("127.0.0.1")
    with other_server(host, "127.0.0.1", HOSTS):
        serve(work)


def test_replies_to_containers_that_are_gone_do_not_block_others(
    serve: Serve, host: Namespace, container: Space, make_container: Callable[[], Space]
) -> None:
    """Replies that wait for ARP take up the server's send buffer, and a lost reply fails a probe, too."""
    gone = [make_container(), make_container()]
    query = dns.message.make_query("web", "A").to_wire()

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        for number, box in enumerate((container, *gone), start=5):
            await veths.connect(await find_container(box.reference), [IPv4Interface(f"10.32.0.{number}/12")])
        wait_for_links(host, container, *gone)
        queries.udp.pause()
        for box in gone:
            with box.socket() as client:
                for _ in range(400):
                    client.sendto(query, (ENGINES, 53))
            box.ip("address flush dev tulle0")
        with container.socket() as client:
            client.sendto(query, (ENGINES, 53))
            queries.udp.start()
            assert dns.message.from_wire(await asyncio.to_thread(client.recv, 512)).answer

    serve(work)


def test_probes_that_a_busy_daemon_has_not_read_suspend_nothing(serve: Serve, container: Space) -> None:
    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        queries.udp.pause()
        async with probing(queries) as probes:
            await eventually(lambda: queries.udp.backlog().size, "the first probe")
            size = queries.udp.backlog().size
            await eventually(
                lambda: queries.udp.backlog().size > size * container_probes.TRIES, "more probes"
            )
            assert not probes.problems()

    serve(work)


async def join(veths: Veths, box: Container) -> None:
    """What Docker's driver does until it responds to Join. The interface is still on the host then."""
    wiring = Wiring(engine=DOCKER_NETWORK, engine_key="f" * 64, veth="tea1a1a1a1a1a1")
    await veths.connect(Container("", "", ""), [IPv4Interface("10.32.0.5/12")], wiring)
    await veths.moved_interfaces.assign(wiring.veth, box)
    await veths.moved_interfaces.prepare_start(wiring.veth)


def has_rules(container: Space) -> bool:
    return TABLE in container.run("nft", "list", "tables").stdout


def test_docker_starts_no_process_before_the_rules_are_installed(
    serve: Serve, container: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    add = Redirects._install

    async def add_late(self: Redirects, endpoint: Endpoint) -> None:
        await asyncio.sleep(0.3)
        await add(self, endpoint)

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await join(veths, await find_container(container.reference))
        assert has_rules(container)

    monkeypatch.setattr(Redirects, "_install", add_late)
    serve(work)


def test_an_old_docker_gets_the_rules_before_it_moves_the_interface(
    serve: Serve, container: Space, tmp_path: Path
) -> None:
    """Before version 28, the namespace does not exist at Join."""
    sandbox = tmp_path / "sandbox"

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await join(veths, Container("", "", str(sandbox)))
        await asyncio.sleep(0.05)
        sandbox.symlink_to(container.path)
        await eventually(lambda: has_rules(container), "the rules")

    serve(work)


@pytest.mark.parametrize("domain", ["invalid", "tulle.invalid"])
def test_probes_succeed_in_a_domain_that_contains_their_name(
    run: Run, wiring: VethConfig, container: Space, tmp_path: Path, domain: str
) -> None:
    async def life() -> None:
        async with daemon(wiring, tmp_path / "resolv.conf", domain) as (veths, queries):
            await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
            async with probing(queries) as probes:
                await eventually(lambda: queries.udp.queries > container_probes.TRIES, "several probes")
                assert not probes.problems()

    run(life())


def test_a_kernel_without_conntrack_zones(
    serve: Serve, container: Space, asks: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such a kernel refuses the key of ``ct zone`` like any unknown one."""
    monkeypatch.setitem(encoder._CONNECTION, "zone", (200, encoder._CONNECTION["zone"][1]))
    monkeypatch.setattr(redirect_rules, "_encoded", redirect_rules._encoded.__wrapped__)

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]
        assert "zone" not in container.run("nft", "list", "ruleset").stdout
        assert "CONFIG_NF_CONNTRACK_ZONES" in provoked_alone(Code.DNS_KERNEL_LIMITED, failures.problems())

    monkeypatch.setattr(failures, "_failures", {})
    asks(ENGINES)
    serve(work)


def test_rules_that_block_the_dns_server_are_reported(
    serve: Serve, host: Namespace, container: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def block(hook: str, action: str) -> None:
        host.nft(f"table ip f {{ chain c {{ type {hook} priority -100; udp dport 53 {action}; }}; }}")
        await eventually(failures.problems, "the problem")
        text = provoked_alone(Code.REPAIR_FAILED, failures.problems())
        assert "no answer comes from UDP port 53 of 169.254.53.53" in text

    async def work(veths: Veths, queries: RedirectedQueries) -> None:
        await veths.connect(await find_container(container.reference), [IPv4Interface("10.32.0.5/12")])
        ours, foreign = server("tulle.internal", 53), server("example.org", 5300)
        await asyncio.gather(ours.start(), foreign.start())
        async with probing(queries, domain="tulle.internal.") as probes:
            for rule in (
                ("filter hook input", "drop"),
                ("nat hook prerouting", f"dnat to {DEFAULT_RESOLVER}:5300"),
            ):
                await block(*rule)
                host.nft("delete table ip f")
                await eventually(lambda: not failures.problems(), "the end of the problem")
            await block("filter hook input", "reject")
            container.nft(
                "table ip f { chain o { type filter hook output priority 0; udp dport 53 drop; }; }"
            )
            await eventually(lambda: not failures.problems(), "a container's own firewall is no problem")
            assert not probes.problems()
        await asyncio.gather(ours.stop(), foreign.stop())

    def server(domain: str, port: int) -> DnsServer:
        resolver = Resolver(Nameserver(PeerName(1), domain), 1, random.Random(1))
        return DnsServer(resolver, (str(DEFAULT_RESOLVER), port), Path("/dev/null"))

    monkeypatch.setattr(failures, "_failures", {})
    serve(work)


def test_a_container_that_wants_no_dns_keeps_its_own(
    serve: Serve, container: Space, asks: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even when the daemon restarts, until it is detached, even if that is immediately."""

    async def listed_late(bridge: str) -> list[Endpoint]:
        await asyncio.sleep(0.3)
        return await list_endpoints(bridge)

    monkeypatch.setattr(redirects, "list_endpoints", listed_late)

    async def work(veths: Veths, _queries: RedirectedQueries) -> None:
        box, address = await find_container(container.reference), [IPv4Interface("10.32.0.5/12")]
        if not len(veths.endpoints):
            await veths.connect(box, address, Wiring(redirect_dns=False))
        assert await asyncio.to_thread(container.resolve, "web") == []
        assert await asyncio.to_thread(container.resolve, "neighbour") == [OWN]

    async def attach_again(veths: Veths, _queries: RedirectedQueries) -> None:
        box, address = await find_container(container.reference), [IPv4Interface("10.32.0.5/12")]
        await veths.remove(*veths.endpoints)
        await asyncio.to_thread(wait_until, lambda: container.run("nft", "list", "ruleset").stdout == "")
        await veths.connect(box, address)
        assert await asyncio.to_thread(container.resolve, "web") == [WEB]

    asks(ENGINES)
    with other_server(container, ENGINES, OWN):
        for life in (work, work, attach_again):
            serve(life)
