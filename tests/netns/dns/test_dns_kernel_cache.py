"""The kernel's DNS cache gives the daemon's reply or none, whatever changes and whatever it is sent."""

import re
import time
from collections import Counter
from collections.abc import Iterator
from importlib.resources import files
from ipaddress import IPv4Address, IPv4Network
from random import Random

import dns.edns
import dns.flags
import dns.message
import pytest

from netns.dns.kernel_cache_lab import HERE, PAYLOAD, Daemon, Program, endpoint, in_order, query_frame
from tulle.core.dns import kernel_cache
from tulle.host.bpf.map import Codec, Layout, number
from tulle.host.dns.redirect_rules import UNVERIFIED_PORTS
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.maps import dns_cache
from tulle.instant import Instant
from tulle.mesh.outages import RESTART
from tulle.mesh.peername import PeerName
from tulle.names import weave
from tulle.names.entry import Entry, Key
from tulle.names.projects import Project
from tulle.names.visible import View, Zone
from tulle.networks.endpoints import Change

NOW = Instant(1000.0, 1_700_000_000.0)
SHOP, BLOG = IPv4Network("10.1.0.0/24"), IPv4Network("10.2.0.0/24")
SUBNETS = {".shop": SHOP, ".blog": BLOG, "": IPv4Network("10.32.0.0/24")}
CLIENTS = IN_SHOP, IN_BLOG, IN_SHARED = [subnet[1] for subnet in SUBNETS.values()]
VIEWS = {
    IN_SHOP: View(frozenset({Zone("shop", SHOP)}), shared=False),
    IN_BLOG: View(frozenset({Zone("blog", BLOG)}), shared=False),
}
OTHERS = PeerName(2), PeerName(3)
LABELS = "web", "db", "tasks", "shop", "web.1", "shop-web-1", "0123456789ab"
SOURCE = (files("tulle.host.bpf") / "dns_cache.h").read_text()


@pytest.fixture(scope="module")
def loaded() -> Iterator[Program]:
    program = Program()
    yield program
    program.close()


@pytest.fixture
def program(loaded: Program) -> Program:
    for key in loaded.maps.idle_seconds():
        loaded.maps.delete(key)
    return loaded


def start(program: Program, *records: str) -> Daemon:
    """Records are a name and an address."""
    daemon = Daemon(program, CLIENTS)
    for record in records:
        add(daemon, record)
    daemon.answers.set_views([SHOP, BLOG], VIEWS)
    daemon.cache.start()
    return daemon


def add(daemon: Daemon, record: str) -> None:
    name, address = record.split()
    daemon.names.add(address, f"{name}.tulle.internal", IPv4Address(address), NOW)


def query(name: str, rtype: str = "A") -> bytes:
    return dns.message.make_query(name, rtype, id=7).to_wire()


def defined(name: str) -> int:
    found = re.search(rf"#define {name} (\d+)", SOURCE)
    assert found
    return int(found[1])


class History:
    """Random changes of everything that an answer depends on."""

    def __init__(self, program: Program, rng: Random) -> None:
        self.daemon, self._rng, self._now = start(program), rng, NOW
        self._names, self._version = self.daemon.names, 0
        self._present, self._with_ipv6 = set(OTHERS), set[IPv4Address]()
        self._names.known_peers(self._present)
        self._names.absent.set_permanent(OTHERS)
        self._names.directory.has_ipv6 = self._with_ipv6.__contains__
        self._of_shop = set[IPv4Address]()
        self._names.directory.describe_by(lambda key: "shop" if key.ip in self._of_shop else "")
        for _ in range(30):
            self._add()

    def change(self) -> None:
        rare = self._prefer, self._toggle_ipv6, self._set_view, self._set_all_views, self._lose_host
        rare += (self._toggle_project,)
        self._rng.choice([self._add, self._add, self._add, self._remove, self._remove, *rare])()

    def _some[T](self, values: tuple[T, ...]) -> frozenset[T]:
        return frozenset(value for value in values if self._rng.random() < 0.4)

    def _add(self) -> None:
        rng = self._rng
        zone, subnet = rng.choice(list(SUBNETS.items()))
        address, origin = subnet[rng.randint(1, 3)], rng.choice((HERE, *OTHERS))
        label = rng.choice(("web", rng.choice(LABELS)))  # so that one name has replicas on several hosts
        name = f"{rng.choice(('', '', '_unhealthy.'))}{label}{zone}.tulle.internal."
        self._put(Key(name, origin, str(address), int(address)), 0)

    def _remove(self) -> None:
        if entries := self._names.entries(with_tombstones=False):
            self._put(self._rng.choice(entries).key, 1)

    def _put(self, key: Key, tombstone: int) -> None:
        if key.origin != HERE:
            self._version += 1
            self._present.add(key.origin)
            message = weave.encode(int(self._now.wall), {key: Entry(key, self._version, tombstone)})
            self._names.merge("weave", message, key.origin, True, self._now)
        elif tombstone:
            self._names.remove(key.container, key.hostname, key.ip, self._now)
        else:
            self._names.add(key.container, key.hostname, key.ip, self._now)

    def _prefer(self) -> None:
        directory = self._names.directory
        self._rng.choice((directory.set_failed, directory.set_drained))(self._some(OTHERS))

    def _toggle_ipv6(self) -> None:
        self._with_ipv6 ^= {self._rng.choice(list(SUBNETS.values()))[self._rng.randint(1, 3)]}
        self._names.directory.ipv6_changed()

    def _toggle_project(self) -> None:
        address = self._rng.choice(list(SUBNETS.values()))[self._rng.randint(1, 3)]
        self._of_shop ^= {address}
        self._names.directory.container_changed(int(address))

    def _lose_host(self) -> None:
        self._present.discard(lost := self._rng.choice(OTHERS))
        self._names.peers_gone([lost], self._now)
        self._now = self._now.later(self._rng.choice((0, RESTART)))
        self._names.tick(self._now)

    def _view(self, client: IPv4Address) -> View:
        rng = self._rng
        return View(
            self._some((Zone("shop", SHOP, own_project=rng.random() < 0.5), Zone("blog", BLOG))),
            shared=rng.random() < 0.7,
            hidden=self._some((client,)),
            single_address=rng.random() < 0.1,
            starting=rng.random() < 0.1,
            bridged=self._some(("db",)),
            links=tuple(sorted(self._some((("alias", "db"), ("web", "shop-web-1"))))),
            project=Project("shop", self._some(("web", "db"))),
        )

    def _set_view(self) -> None:
        client = self._rng.choice(CLIENTS)
        self.daemon.answers.update_views({client: self._view(client)})

    def _set_all_views(self) -> None:
        views = {client: self._view(client) for client in sorted(self._some(tuple(CLIENTS)))}
        self.daemon.answers.set_views(self._rng.choice(([SHOP, BLOG], [SHOP, BLOG], [SHOP])), views)


def random_query(rng: Random) -> bytes:
    prefix = rng.choice(("", "", "", "tasks.", "nearest.", "_unhealthy."))
    suffix = rng.choice(("", "", "", ".shop", ".blog.tulle", ".tulle.internal", ".tulle", ".dns.podman"))
    name = prefix + rng.choice((*LABELS, "web", "db", "alias")) + suffix
    message = dns.message.make_query(
        "".join(rng.choice((letter, letter.upper())) for letter in name),
        rng.choice(("A", "A", "AAAA")),
        id=rng.getrandbits(16),
        flags=rng.getrandbits(16) & (dns.flags.RD | dns.flags.CD | dns.flags.AD),
    )
    if rng.random() < 0.5:
        cookies = [dns.edns.GenericOption(dns.edns.COOKIE, rng.randbytes(8))] * rng.randint(0, 1)
        message.use_edns(0, rng.choice((0, dns.flags.DO)), rng.choice((0, 1232, 65535)), options=cookies)
    return message.to_wire()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_kernel_never_replies_differently(program: Program, seed: int) -> None:
    rng, hits = Random(seed), 0
    history = History(program, rng)
    daemon, asked = history.daemon, [(rng.choice(CLIENTS), random_query(rng)) for _ in range(150)]
    for _ in range(200):
        history.change()
        if rng.random() < 0.5:
            daemon.renew()
        for client, sent in asked:
            cached, reply = program.ask(client, sent), daemon.ask(client, sent)
            assert cached is None or in_order(cached) == in_order(reply), (client, sent)
            hits += cached is not None
    assert hits > 1000


def mutated(rng: Random, data: bytes, start: int) -> bytes:
    changed = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        at = rng.randrange(start, len(changed) + 1)
        match rng.randrange(6):
            case 0:
                del changed[at:]
            case 1:
                changed[at:at] = rng.randbytes(rng.choice((1, 2, 11, 120)))
            case 2:
                changed[at : at + 1] = bytes([rng.choice((0, 1, 63, 64, 65, 0xC0, 0xFF))])
            case _ if at < len(changed):
                changed[at] ^= 1 << rng.randrange(8)
    return bytes(changed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_damaged_query_gets_the_daemons_reply_or_none(program: Program, seed: int) -> None:
    rng, hits = Random(seed), 0
    daemon = start(program, "web.shop 10.1.0.2", "web.shop 10.1.0.3", "db.shop 10.1.0.4")
    valid = [sent for _ in range(300) if daemon.ask(IN_SHOP, sent := random_query(rng))]
    for _ in range(10_000):
        sent = mutated(rng, rng.choice(valid), 0)
        cached, reply = program.ask(IN_SHOP, sent), daemon.ask(IN_SHOP, sent)
        assert cached is None or in_order(cached) == in_order(reply), sent
        # With damaged headers, only a whole UDP datagram may be answered.
        whole = mutated(rng, query_frame(IN_SHOP, rng.choice(valid)), 14).ljust(PAYLOAD, b"\0")
        is_answered, returned = program.run(whole)
        if is_answered:
            length = int.from_bytes(whole[38:40])
            assert int.from_bytes(whole[16:18]) == 20 + length <= len(whole) - 14
            assert in_order(returned[PAYLOAD:]) == in_order(daemon.ask(IN_SHOP, whole[PAYLOAD : 34 + length]))
        hits += is_answered + (cached is not None)
    assert hits > 500


def test_each_address_comes_first_equally_often(program: Program) -> None:
    daemon = start(program, *(f"web.shop 10.1.0.{last}" for last in (2, 3, 4)))
    daemon.ask(IN_SHOP, query("web"))
    replies = (dns.message.from_wire(program.ask(IN_SHOP, query("web"))) for _ in range(30))
    assert list(Counter(reply.answer[0][0] for reply in replies).values()) == [10, 10, 10]


@pytest.mark.parametrize(("replicas", "is_cached"), [(16, True), (17, False)])
def test_a_long_answer_comes_from_the_daemon(program: Program, replicas: int, is_cached: bool) -> None:
    daemon = start(program, *(f"web.shop 10.1.0.{10 + last}" for last in range(replicas)))
    reply = daemon.ask(IN_SHOP, query("web"))
    assert in_order(program.ask(IN_SHOP, query("web"))) == (in_order(reply) if is_cached else None)


@pytest.mark.parametrize(("length", "is_cached"), [(96, True), (97, False)])
def test_a_long_name_comes_from_the_daemon(program: Program, length: int, is_cached: bool) -> None:
    name = f"{'a' * 60}.{'b' * (length - 78)}"
    daemon, sent = start(program, f"{name} 10.32.0.2"), query(f"{name}.tulle.internal")
    reply = daemon.ask(IN_SHARED, sent)
    assert len(sent) == 16 + length
    assert program.ask(IN_SHARED, sent) == (reply if is_cached else None)


def test_a_change_leaves_other_names_and_other_networks_cached(program: Program) -> None:
    daemon = start(program, "web.shop 10.1.0.2", "web.blog 10.2.0.2", "db.blog 10.2.0.3")
    asked = [
        (IN_SHOP, query("web")),
        (IN_SHOP, query("web", "AAAA")),
        (IN_BLOG, query("db")),
        (IN_BLOG, query("web")),
    ]
    for each in asked:
        daemon.ask(*each)
    add(daemon, "web.blog 10.2.0.4")
    daemon.names.directory.ipv6_changed()
    daemon.answers.set_views([SHOP, BLOG], VIEWS | {BLOG[4]: VIEWS[IN_BLOG]})
    assert [program.ask(*each) is not None for each in asked] == [True, True, True, False]
    daemon.renew()
    assert all(program.ask(*each) for each in asked)


def test_a_name_that_returns_is_cached_again_without_a_query(program: Program) -> None:
    daemon = start(program, "web.shop 10.1.0.2")
    daemon.ask(IN_SHOP, query("web"))
    daemon.names.container_gone("10.1.0.2", NOW)
    daemon.renew()
    assert program.ask(IN_SHOP, query("web")) is None
    add(daemon, "web.shop 10.1.0.3")
    daemon.renew()
    assert program.ask(IN_SHOP, query("web")).endswith(SHOP[3].packed)


def test_an_answer_is_only_for_its_veth_and_ends_with_it(program: Program) -> None:
    daemon = start(program, "web.shop 10.1.0.2", "web.blog 10.2.0.2")
    daemon.endpoints[IN_BLOG] = endpoint(IN_BLOG, index=9)
    for client in (IN_SHOP, IN_BLOG):
        daemon.ask(client, query("web"))
    assert program.ask(IN_BLOG, query("web")) is None, "the container at another veth forges this address"
    assert program.ask(IN_SHOP, query("web"))
    daemon.cache.endpoint_changed(Change(daemon.endpoints.pop(IN_SHOP), None))
    assert program.ask(IN_SHOP, query("web")) is None
    daemon.renew()
    assert [key.ifindex for key in program.maps.idle_seconds()] == [9]


def test_a_new_daemon_replaces_the_answers_of_the_previous_one(program: Program) -> None:
    previous = start(program, "web.shop 10.1.0.2", "db.shop 10.1.0.3")
    for name in ("web", "db"):
        previous.ask(IN_SHOP, query(name))
    start(program, "web.shop 10.1.0.4")
    assert program.ask(IN_SHOP, query("web")).endswith(SHOP[4].packed)
    assert program.ask(IN_SHOP, query("db")) is None


def test_the_answers_of_a_dead_daemon_expire(program: Program) -> None:
    start(program, "web.shop 10.1.0.2").ask(IN_SHOP, query("web"))
    heartbeat, lifetime = program.open(dns_cache.HEARTBEAT), defined("ANSWER_LIFETIME")
    heartbeat.set(0, max(time.clock_gettime_ns(time.CLOCK_BOOTTIME) - (lifetime + 1) * 10**9, 0))
    assert program.ask(IN_SHOP, query("web")) is None
    program.maps.send_heartbeat()
    assert program.ask(IN_SHOP, query("web"))


def test_an_address_that_was_announced_after_the_last_heartbeat_is_not_returned(program: Program) -> None:
    daemon = start(program, "web.shop 10.1.0.2", "web.shop 10.1.0.3", "db.shop 10.1.0.4")
    for name in ("web", "db"):
        daemon.ask(IN_SHOP, query(name))
    announced = program.open(Layout("dns_announced", Codec[bytes](4, bytes, bytes), number("Q", int)))
    announced.set(SHOP[3].packed, time.clock_gettime_ns(time.CLOCK_BOOTTIME))
    assert program.ask(IN_SHOP, query("web")) is None
    assert program.ask(IN_SHOP, query("db"))
    program.maps.send_heartbeat()
    assert program.ask(IN_SHOP, query("web"))


def test_a_full_cache_evicts_only_idle_answers(program: Program, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel_cache, "MAX_ANSWERS", 1)
    monkeypatch.setattr(kernel_cache, "EVICTION_PAUSE", 0)
    daemon = start(program, "web.shop 10.1.0.2", "db.shop 10.1.0.3")

    def cached_after_asking(name: str) -> list[bytes]:
        assert daemon.ask(IN_SHOP, query(name))
        return [key.name for key in program.maps.idle_seconds()]

    assert cached_after_asking("web") == cached_after_asking("db") == [b"\3web\0"]
    monkeypatch.setattr(kernel_cache, "IDLE_SECONDS", 0)
    assert cached_after_asking("db") == [b"\2db\0"]


def test_both_sides_have_the_same_numbers() -> None:
    for name in ("MAX_ANSWERS", "NAME_BYTES", "MAX_ADDRESSES", "RECORD_BYTES"):
        assert defined(name) == getattr(dns_cache, name)
    assert defined("REDIRECTED_DNS") == REDIRECTED_DNS
    assert defined("UNVERIFIED_PORTS") == UNVERIFIED_PORTS.start
    assert defined("ANSWER_LIFETIME") == 4 * kernel_cache.HEARTBEAT_INTERVAL
