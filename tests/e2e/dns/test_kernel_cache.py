"""The kernel repeats DNS answers: while they hold, and through restarts of the daemon."""

import math
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address

import dns.message
import pytest

from e2e.releases import released_host
from lab import Container, Host, Lab, Mode, wait_until
from lab.wait import SLOWNESS
from tulle.host.containers.reannounce import PACE, PAUSES
from tulle.host.dns.container_resolvers import DOCKER_RESOLVER
from tulle.host.probes.packets import look_up


def client_on(host: Host, name: str = "client") -> Container:
    client = host.container(name)
    client.ip("link set lo up")
    host.attach(client)
    return client


def ask(client: Container, name: str, seconds: float = SLOWNESS) -> set[IPv4Address] | None:
    """The answer to one query for Docker's resolver, which tulle redirects; None without a reply."""
    query = dns.message.make_query(name, "A")
    with client.socket() as end, suppress(TimeoutError):
        end.settimeout(seconds)
        end.sendto(query.to_wire(), (str(DOCKER_RESOLVER), 53))
        reply = dns.message.from_wire(end.recv(512))
        assert query.is_response(reply)
        return {IPv4Address(record.address) for records in reply.answer for record in records}
    return None


def counted(host: Host, event: str) -> float:
    found = re.search(rf"^tulle_dns_cache_{event}_total (\S+)", host.http("GET", "/metrics")[1], re.MULTILINE)
    assert found
    return float(found[1])


def wait_cached(host: Host, client: Container, name: str, addresses: set[IPv4Address]) -> None:
    def is_hit() -> bool:
        before = counted(host, "hits")
        return ask(client, name) == addresses and counted(host, "hits") > before

    wait_until(is_hit, 60, "the kernel answers")


def wait_for_last_announcement(host: Host) -> None:
    """A host announces a new container twice, and more often if it has just connected. After each time, other
    kernels wait for a heartbeat."""
    # The daemon's event loop delays its timers to full seconds.
    time.sleep(sum(math.ceil(pause + PACE) for pause in PAUSES) + 2.5)
    host.report()  # its daemon has had its turn


@contextmanager
def asking(client: Container, name: str) -> Iterator[list[set[IPv4Address] | None]]:
    """Collects the answers to a query every 10 ms. No query is repeated."""
    answers, done = [], threading.Event()

    def work() -> None:
        while not done.wait(0.01):
            answers.append(ask(client, name, 30))

    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(work)
        try:
            yield answers
        finally:
            done.set()
        result.result()


def test_the_kernel_repeats_an_answer_until_it_changes(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    client, other = client_on(host), client_on(host, "other")
    one, two = host.container("one"), host.container("two")
    first, second = (host.attach(web, "--hostname", "web").ip for web in (one, two))
    wait_cached(host, client, "web", {first, second})
    misses = counted(host, "misses")
    wait_until(lambda: ask(client, "none.tulle.internal") == set() and counted(host, "misses") > misses)
    host.freeze()
    assert ask(client, "wEb") == {first, second}
    assert ask(other, "web", 0.5) is None, "this container has never asked"
    host.thaw()
    host.tulle("container", "detach", two.reference)
    assert ask(client, "web") == {first}


def test_a_drain_is_in_effect_when_it_returns(lab: Lab) -> None:
    one, two = lab.cluster(2)
    client = client_on(one)
    near, far = (host.attach(host.container("web"), "--hostname", "web").ip for host in (one, two))
    wait_cached(one, client, "web", {near, far})
    two.tulle("drain")
    assert ask(client, "web") == {near}


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_restart_loses_no_lookup(lab: Lab, end: str) -> None:
    """Even if other names change until the last moment."""
    one, two = lab.cluster(2)
    client = client_on(one)
    address = two.attach(two.container("db"), "--hostname", "db").ip
    wait_until(lambda: one.knows("db"))
    wait_for_last_announcement(two)
    with asking(client, "db") as answers:
        wait_cached(one, client, "db", {address})
        for host in (two, one):
            host.attach(host.container("new"), "--hostname", "new")
        getattr(one, end)()
        assert ask(client, "db") == {address}
        one.relaunch()
        wait_cached(one, client, "db", {address})
    assert all(answer == {address} for answer in answers)


@pytest.mark.mode(Mode.KERNEL_PATH)  # the sleeve ends with the daemon, so no heir would be reachable
def test_without_a_daemon_no_name_resolves_to_the_heir_of_its_address(lab: Lab) -> None:
    one, two = lab.cluster(2)
    client, db, heir = client_on(one), two.container("db"), two.container("admin")
    own = one.attach(one.container("cache"), "--hostname", "cache").ip

    def ends_before_all_answers_expire() -> bool:
        inherited = two.attach(db, "--hostname", "db")
        wait_for_last_announcement(two)
        wait_cached(one, client, "db", {inherited.ip})
        wait_cached(one, client, "cache", {own})
        one.kill()
        two.tulle("container", "detach", db.reference)
        assert two.attach(heir, "--hostname", "admin", inherited) == inherited
        wait_until(lambda: ask(client, "db", 0.2) != {inherited.ip}, 60, "the announcement has arrived")
        if ask(client, "cache") == {own}:
            return True
        two.tulle("container", "detach", heir.reference)
        one.relaunch()
        lab.wait_connected([one, two])
        return False

    assert any(ends_before_all_answers_expire() for _ in range(3))


def test_the_query_of_a_trace_reaches_the_daemon(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    client, name = client_on(host), "web.tulle.internal."
    address = host.attach(host.container("web"), "--hostname", "web").ip
    wait_cached(host, client, name, {address})
    assert client.inside(lambda: look_up(str(DOCKER_RESOLVER), name, 30)) == [str(address)]
    host.freeze()
    assert ask(client, name) == {address}
    assert client.inside(lambda: look_up(str(DOCKER_RESOLVER), name, 0.5)) is None
    host.thaw()


def test_an_upgrade_and_a_downgrade_leave_no_stale_answer(lab: Lab) -> None:
    host = released_host(lab)
    host.launch()
    client, one, two = client_on(host), host.container("one"), host.container("two")
    first, second = (host.attach(web, "--hostname", "web").ip for web in (one, two))

    def switch(upgraded: bool) -> None:
        host.stop()
        host.upgraded = upgraded
        host.relaunch()

    switch(upgraded=True)
    wait_cached(host, client, "web", {first, second})
    switch(upgraded=False)
    host.tulle("container", "detach", two.reference)
    assert ask(client, "web", 30) == {first}
    switch(upgraded=True)
    assert ask(client, "web", 30) == {first}
