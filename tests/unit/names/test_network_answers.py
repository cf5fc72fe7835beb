"""A container finds what it can reach, its own network's names first, and nothing else."""

from collections import Counter
from ipaddress import IPv4Address
from random import Random

import dns.flags
import dns.message
import dns.rcode
import dns.reversename
import pytest

from names.answers_lab import (
    ANYBODY,
    BLOG,
    IN_BLOG,
    IN_BOTH,
    IN_SHARED,
    IN_SHOP,
    NOW,
    ON_SHOP,
    OWN_AND_OTHER,
    SHOP,
    ask,
    restarted,
    time_out_sync,
    waits,
    with_names,
)
from names.builders import OTHER, entry, write
from tulle.mesh.peername import PeerName
from tulle.names import weave
from tulle.names.learning import LEARNING, SYNC_TIMEOUT
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.projects import Project
from tulle.names.resolver import Verdict
from tulle.names.visible import View, Zone

NAMES = {
    "db.shop": "10.1.0.1",
    "db.blog": "10.2.0.1",
    "cache.blog": "10.2.0.2",
    "db": "10.32.0.1",
    "web": "10.32.0.2",
    "web.eu": "10.32.0.3",
    "api.local.shop": "10.1.0.3",
}


def answers() -> NetworkAnswers:
    server = Nameserver(PeerName(1), "tulle.internal")
    for name, address in NAMES.items():
        server.add(name, f"{name}.tulle.internal", IPv4Address(address), NOW)
    made = NetworkAnswers(server, 1, Random(1))
    shop, blog = Zone("shop", SHOP), Zone("blog", BLOG)
    views = {
        IN_SHOP: View(frozenset({shop}), False),
        IN_BLOG: View(frozenset({blog}), False),
        IN_BOTH: View(frozenset({shop, blog}), True),
        IN_SHARED: View(),
    }
    made.set_views([SHOP, BLOG], views)
    return made


def test_the_own_name_is_that_of_the_own_network() -> None:
    made = answers()
    for name in ("db", "db.tulle.internal", "DB"):
        assert ask(made, IN_SHOP, name) == {"10.1.0.1"}
        assert ask(made, IN_BLOG, name) == {"10.2.0.1"}
        assert ask(made, IN_SHARED, name) == ask(made, ANYBODY, name) == {"10.32.0.1"}
        assert ask(made, IN_BOTH, name) == {"10.2.0.1"}, "the first network by name"


def test_podmans_suffix_changes_no_answer() -> None:
    made = answers()
    for client in (IN_SHOP, IN_BLOG, IN_BOTH, IN_SHARED):
        for name in ("none", "db", "DB", "web", "cache"):
            assert ask(made, client, f"{name}.dns.podman") == ask(made, client, name)
    assert ask(made, IN_SHOP, "api.local.dns.podman") == {"10.1.0.3"}
    for name in ("dns.podman", "db.xdns.podman", "db.dns.podman.org"):
        assert made.answer_udp(dns.message.make_query(name, "A").to_wire(), IN_SHOP.packed) is Verdict.FORWARD


@pytest.mark.gate
def test_unreachable_containers_are_not_resolved() -> None:
    made = answers()
    assert ask(made, IN_SHOP, "db.shop.tulle.internal") == {"10.1.0.1"}
    assert ask(made, IN_SHOP, "db.blog.tulle.internal") is None
    assert ask(made, IN_SHARED, "db.shop.tulle.internal") is None
    assert ask(made, IN_SHOP, "cache") is None
    assert ask(made, IN_SHOP, "web") is None
    assert ask(made, IN_SHARED, "web") == {"10.32.0.2"}
    assert ask(made, IN_SHARED, "web.eu.tulle.internal") == {"10.32.0.3"}
    back = str(dns.reversename.from_address("10.1.0.1"))
    assert ask(made, IN_SHOP, back, "PTR") == {"db.shop.tulle.internal."}


def test_names_with_dots_are_found_without_the_domain() -> None:
    made = answers()
    for name, asker, address in (
        ("web.eu", IN_SHARED, "10.32.0.3"),
        ("API.local", IN_SHOP, "10.1.0.3"),
        ("api.local", IN_BLOG, None),
        ("web.eu", IN_SHOP, None),
        ("www.example.org", IN_SHARED, None),
        ("local.shop", IN_SHOP, None),
    ):
        query = dns.message.make_query(name, "A").to_wire()
        if address and asker == IN_SHOP:  # as on a bridge, no other server is asked
            assert ask(made, asker, name) == {address}
        else:
            assert made.answer_udp(query, asker.packed) is Verdict.FORWARD
        for tcp in (False, True):
            answer = made.answer_relative(query, asker.packed, tcp)
            found = None if answer is None else str(dns.message.from_wire(answer).answer[0][0])
            assert found == address
    assert ask(made, IN_SHOP, "api.local.tulle.internal") == {"10.1.0.3"}


def test_unhealthy_containers_are_only_answered_if_there_are_no_others() -> None:
    server = Nameserver(PeerName(1), "tulle.internal")
    made = NetworkAnswers(server, 1, Random(1))
    made.set_views([SHOP], {IN_SHOP: View(frozenset({Zone("shop", SHOP)}), False)})
    for name, address in (("db.shop", "10.1.0.1"), ("db", "10.32.0.1")):
        server.add("sick", f"_unhealthy.{name}.tulle.internal", IPv4Address(address), NOW)
    assert ask(made, IN_SHOP, "db") == ask(made, IN_SHOP, "db.shop.tulle.internal") == {"10.1.0.1"}
    assert ask(made, IN_SHARED, "db") == {"10.32.0.1"}
    server.add("well", "db.shop.tulle.internal", IPv4Address("10.1.0.2"), NOW)
    server.add("well", "db", IPv4Address("10.32.0.2"), NOW)
    assert ask(made, IN_SHOP, "db") == ask(made, IN_SHOP, "db.shop.tulle.internal") == {"10.1.0.2"}
    assert ask(made, IN_SHARED, "db") == {"10.32.0.2"}
    back = str(dns.reversename.from_address("10.1.0.1"))
    assert ask(made, IN_SHOP, back, "PTR") == {"db.shop.tulle.internal."}


def test_a_container_with_the_same_subnet_on_another_network_is_not_found() -> None:
    """Engines that cannot see each other choose the same subnets."""
    here, there = (Nameserver(PeerName(number), "tulle.internal") for number in (1, 2))
    here.add("ours", "db.shop.tulle.internal", IPv4Address("10.1.0.1"), NOW)
    there.add("theirs", "db.shop.tulle.internal", IPv4Address("10.1.0.2"), NOW)
    there.add("theirs", "db.blog.tulle.internal", IPv4Address("10.1.0.2"), NOW)
    here.known_peers({PeerName(1), PeerName(2)})
    write(there)
    for payload in there.encode_all("weave", NOW):
        here.merge("weave", payload, PeerName(2), False, NOW)
    made = NetworkAnswers(here, 1, Random(1))
    for foreign_hosts, found in (
        (frozenset(), {"10.1.0.1", "10.1.0.2"}),
        (frozenset([PeerName(2)]), {"10.1.0.1"}),
    ):
        made.set_views([SHOP], {IN_SHOP: View(frozenset({Zone("shop", SHOP, foreign_hosts)}), False)})
        assert ask(made, IN_SHOP, "db") == ask(made, IN_SHOP, "db.shop.tulle.internal") == found
    assert ask(made, IN_SHOP, "db.blog.tulle.internal") is None
    reverse = dns.message.make_query(dns.reversename.from_address("10.1.0.2"), "PTR").to_wire()
    assert made.answer_udp(reverse, IN_SHOP.packed) is Verdict.FORWARD


def test_changes_apply_immediately() -> None:
    made = answers()
    assert ask(made, IN_SHOP, "db") == {"10.1.0.1"}
    made.set_views([SHOP, BLOG], {IN_SHOP: View(frozenset({Zone("blog", BLOG)}), False)})
    assert ask(made, IN_SHOP, "db") == {"10.2.0.1"}


@pytest.mark.gate
def test_queries_of_internal_networks_do_not_leave() -> None:
    made, query = answers(), dns.message.make_query("www.example", "A").to_wire()
    unknown = IPv4Address("10.1.0.7")  # the daemon has just started
    assert made.answer_udp(query, unknown.packed) is made.answer_tcp(query, unknown.packed) is Verdict.WAIT
    for asker in (IN_SHOP, IN_BOTH, IN_SHARED, ANYBODY):
        assert made.answer_udp(query, asker.packed) is Verdict.FORWARD
        assert not made.stays_inside(asker.packed)
    made.update_views({unknown: View(frozenset({Zone("shop", SHOP)}), False, internal_only=True)})
    assert made.stays_inside(unknown.packed)
    assert ask(made, unknown, "db") == {"10.1.0.1"}


def test_names_with_a_search_domain_are_recognized() -> None:
    made = answers()

    def found(name: str, asker: IPv4Address) -> list[tuple[int, bytes, set[str]]]:
        query = dns.message.make_query(name, "A").to_wire()
        answers = made.answer_searched(query, asker.packed, tcp=False)
        return [
            (
                one.dots,
                one.domain,
                {str(each) for records in dns.message.from_wire(one.reply).answer for each in records},
            )
            for one in answers
        ]

    corp = b"\4corp\7example\0"
    assert found("db.corp.example", IN_SHOP) == [(0, corp, {"10.1.0.1"})]
    assert found("DB.corp.example", IN_SHARED) == [(0, corp, {"10.32.0.1"})]
    assert found("web.eu.corp.example", IN_SHARED) == [
        (0, b"\2eu" + corp, {"10.32.0.2"}),
        (1, corp, {"10.32.0.3"}),
    ]
    assert found("web.tulle.internal.corp.example", IN_SHARED)[-1] == (2, corp, {"10.32.0.2"})
    assert (
        found("cache.corp.example", IN_SHOP)
        == found("nobody.corp.example", IN_SHOP)
        == found("db", IN_SHOP)
        == []
    )


def test_queries_wait_until_the_networks_of_the_containers_are_known() -> None:
    made = NetworkAnswers(Nameserver(PeerName(1), "tulle.internal"), 1, Random(1))
    query = dns.message.make_query("db.tulle.internal", "A").to_wire()
    made.wait_for_views()
    assert made.answer_udp(query, IN_SHOP.packed) is made.answer_tcp(query, IN_SHOP.packed) is Verdict.WAIT
    made.set_views([], {})
    assert ask(made, ANYBODY, "db") is None


MEMBERS = (
    "db.shop 10.1.0.1",
    "db.shop 10.1.0.2",
    "_unhealthy.db.shop 10.1.0.3",
    f"_unhealthy.db.shop {IN_SHOP}",
)


def test_the_network_of_the_own_project_comes_first_even_if_its_container_is_not_ready() -> None:
    others = "db.blog 10.2.0.1", "db 10.32.0.1", "proxy.blog 10.2.0.2", "proxy 10.32.0.2", "mail 10.32.0.3"
    _, made = with_names(View(OWN_AND_OTHER), "_unhealthy.db.shop 10.1.0.1", *others)
    assert ask(made, IN_SHOP, "db") == ask(made, IN_SHOP, "tasks.db") == {"10.1.0.1"}
    assert ask(made, IN_SHOP, "db.blog") == {"10.2.0.1"}
    assert ask(made, IN_SHOP, "db.tulle.tulle.internal") == {"10.32.0.1"}
    assert (ask(made, IN_SHOP, "proxy"), ask(made, IN_SHOP, "mail")) == ({"10.2.0.2"}, {"10.32.0.3"})


def test_dockers_order_of_networks_precedes_their_names() -> None:
    zones = frozenset({Zone("shop", SHOP), Zone("blog", BLOG, rank=1)})
    _, made = with_names(View(zones), "app.shop 10.1.0.1", "app.blog 10.2.0.1")
    assert ask(made, IN_SHOP, "app") == {"10.1.0.1"}


def test_names_created_while_the_daemon_was_down_are_neither_replaced_nor_denied() -> None:
    server, made = restarted(View(OWN_AND_OTHER), [], "db.blog 10.2.0.1", "auth.shop 10.1.0.1")
    assert ask(made, IN_SHOP, "auth") == {"10.1.0.1"}
    assert not waits(made, "example.org")
    assert [waits(made, name) for name in ("db", "tasks.db", "web.eu.tulle.internal")] == [True] * 3
    server.learning.extend_sync(NOW)
    parts = [entry("web.eu", OTHER, "10.32.0.7"), entry("db.shop", OTHER, "10.1.0.2")]
    for number, part in enumerate(parts, 1):
        now = NOW.later(number * 0.9 * SYNC_TIMEOUT)
        server.tick(now)
        assert waits(made, "db")
        server.merge("weave", weave.encode(0, {part.key: part}), OTHER, False, now)
    assert ask(made, IN_SHOP, "db") == {"10.1.0.2"}
    server.tick(now.later(SYNC_TIMEOUT))
    assert ask(made, IN_SHOP, "web.eu.tulle.internal") == {"10.32.0.7"}


def test_a_local_name_that_cannot_replace_a_new_service_does_not_wait_for_the_sync() -> None:
    view = View(OWN_AND_OTHER, project=Project("shop"))
    own = "mail 10.32.0.1", "shop-mail-1 10.32.0.1"
    others = (
        "db.blog 10.2.0.1",
        "site 10.32.0.2",
        "0123456789ab 10.32.0.2",
        "blog 10.32.0.2",
        "a.b.blog 10.2.0.1",
    )
    server, made = restarted(view, [], *own, *others)
    server.directory.describe_by(lambda key: "shop" if str(key.ip) == "10.32.0.1" else "")
    for name in ("mail", "tasks.mail", "shop-mail-1", "db.blog", "site.tulle.tulle.internal", "0123456789ab"):
        assert not waits(made, name), name
        assert ask(made, IN_SHOP, name), name
    for name in ("db", "site", "site.tulle.internal", "tasks.site", "blog", "a.b"):
        assert waits(made, name), name


def test_only_the_same_stored_name_of_the_own_project_delays_a_local_name() -> None:
    remote = ["eu.site.shop 10.1.0.1", "db.blog.shop 10.1.0.1"]
    server, made = restarted(View(OWN_AND_OTHER), remote, "site 10.32.0.1", "db.blog 10.2.0.1")
    time_out_sync(server)
    assert [waits(made, name) for name in ("site", "db.blog")] == [False, True]


def test_a_local_name_waits_only_if_the_own_project_had_it_on_an_absent_host() -> None:
    remote = ["_unhealthy.DB.shop 10.1.0.1", "site 10.32.0.7"]
    server, made = restarted(View(OWN_AND_OTHER), remote, "site 10.32.0.1", "db 10.32.0.2")
    time_out_sync(server)
    assert [waits(made, name) for name in ("site", "db", "tasks.db")] == [False, True, True]
    assert ask(made, IN_SHOP, "site") == {"10.32.0.1"}


REMOTE = ["db.shop 10.1.0.1", "api.example.org.shop 10.1.0.1", "far 10.32.0.7", "example.com 10.32.0.7"]


@pytest.mark.parametrize(
    "name", ["db", "db.shop", "tasks.db", "link", "far", "api.example.org", "api.example.org.tulle.internal"]
)
def test_a_stored_name_is_neither_forwarded_nor_denied_while_learning(name: str) -> None:
    """Docker's resolver fails on an internal network, and may know a namesake on a bridge or outside."""
    server, made = restarted(View(ON_SHOP, links=(("link", "db"),)), REMOTE, first=True)
    time_out_sync(server)
    assert waits(made, name)
    server.tick(NOW.later(LEARNING))
    assert not waits(made, name)


@pytest.mark.parametrize("shared", [False, True])
def test_stored_names_delay_neither_local_replicas_nor_external_names(shared: bool) -> None:
    remote = [*REMOTE, "cache.blog 10.2.0.1"]
    _, made = restarted(View(ON_SHOP, shared), remote, "db.shop 10.1.0.2", first=True)
    assert ask(made, IN_SHOP, "db") == {"10.1.0.2"}
    for name in ("example.org", "example.com", "shop", "cache", "cache.blog"):
        assert not waits(made, name), name
    assert waits(made, "far") == shared


def test_an_external_name_does_not_wait_in_the_search_list() -> None:
    server, made = restarted(View(ON_SHOP), ["web.eu 10.32.0.7"], "web.us 10.32.0.1")
    time_out_sync(server)
    assert not waits(made, "www.example.org.tulle.internal")
    for name in ("new", "new.shop", "tasks.new", "web.eu", "new.eu", "new.us"):
        assert waits(made, f"{name}.tulle.internal"), name
    for name, may_learn in (("web.eu", True), ("example.eu", False)):
        assert made.may_learn(dns.message.make_query(name, "A").to_wire(), IN_SHOP.packed) == may_learn


def test_a_query_waits_while_it_might_get_the_answer_of_the_wrong_network() -> None:
    query = dns.message.make_query("db", "A").to_wire()
    server, made = restarted(
        View(OWN_AND_OTHER), ["db.shop 10.1.0.2"], "db.blog 10.2.0.1", "cache.blog 10.2.0.2"
    )
    assert made.answer_udp(query, IN_SHOP.packed) is Verdict.WAIT
    assert made.may_learn(dns.message.make_query("db.shop", "A").to_wire(), IN_SHOP.packed)
    assert not made.may_learn(dns.message.make_query("www.example", "A").to_wire(), IN_SHOP.packed)
    server.add("own", "db.shop.tulle.internal", IPv4Address("10.1.0.1"), NOW)
    assert ask(made, IN_SHOP, "db") == {"10.1.0.1"}
    made.update_views({IN_SHOP: View(ON_SHOP | {Zone("blog", BLOG)}, undecided=True)})
    assert made.answer_udp(query, IN_SHOP.packed) is Verdict.WAIT
    assert ask(made, IN_SHOP, "cache") == {"10.2.0.2"}


def test_a_container_finds_itself_and_tasks_lists_all_members() -> None:
    _, made = with_names(View(ON_SHOP, hidden=frozenset({IN_SHOP})), *MEMBERS, "web.shop 10.1.0.7")
    assert ask(made, IN_SHOP, "db") == {"10.1.0.1", "10.1.0.2", str(IN_SHOP)}
    assert ask(made, IN_SHOP, "web") == {"10.1.0.7"}
    for name in ("tasks.db", "tasks.db.shop", "tasks.db.tulle.internal", "tasks.db.shop.tulle.internal"):
        assert ask(made, IN_SHOP, name) == {"10.1.0.1", "10.1.0.2", "10.1.0.3", str(IN_SHOP)}
    assert ask(made, ANYBODY, "tasks.db.shop.tulle.internal") is None
    assert ask(made, IN_SHOP, "tasks") is None


def test_a_client_that_sorts_addresses_can_get_one_per_answer() -> None:
    _, made = with_names(View(ON_SHOP, single_address=True), *MEMBERS)
    query = dns.message.make_query("db", "A").to_wire()
    replies = [dns.message.from_wire(made.answer_udp(query, IN_SHOP.packed)) for _ in range(10)]
    assert not any(reply.flags & dns.flags.TC for reply in replies)
    assert Counter(str(one) for reply in replies for one in reply.answer[0]) == {"10.1.0.1": 5, "10.1.0.2": 5}
    assert len(ask(made, IN_SHOP, "tasks.db")) == 4
    assert made.balanced() >= {b"\2db\4shop\5tulle\10internal\0"}


def test_a_network_has_the_name_of_its_engine() -> None:
    _, made = with_names(View(frozenset({Zone("my-shop", SHOP, name="my.shop")})), "db.my-shop 10.1.0.1")
    for name in ("db.my-shop", "db.my.shop", "db.my.shop.tulle"):
        assert ask(made, IN_SHOP, name) == {"10.1.0.1"}


def test_a_reverse_lookup_gives_a_name_of_that_container_alone() -> None:
    names = {
        1: "db shop-db-1 0123456789ab",
        2: "db shop-db-1 ba9876543210",
        3: "db api shop-db-2 00000000000a",
    }
    records = [f"{name}.shop 10.1.0.{number}" for number in names for name in names[number].split()]
    _, made = with_names(View(ON_SHOP), *records)
    for number, name in ((1, "0123456789ab"), (2, "ba9876543210"), (3, "shop-db-2")):
        back, full = str(dns.reversename.from_address(f"10.1.0.{number}")), f"{name}.shop.tulle.internal."
        assert ask(made, IN_SHOP, back, "PTR") == {full}
        assert ask(made, IN_SHOP, full) == {f"10.1.0.{number}"}


def test_a_link_comes_first_unless_its_container_has_that_name_anyway() -> None:
    links = ("db", "shop-pg-1"), ("test.pg", "shop-pg-1"), ("pg", "shop-pg-1"), ("web", "gone"), ("*", "web")
    records = "shop-pg-1.shop 10.1.0.7", "pg.shop 10.1.0.7", "pg.shop 10.1.0.8", "web.shop 10.1.0.6"
    _, made = with_names(View(ON_SHOP, links=(*links, ("up", "shop-pg-1"))), *MEMBERS, *records)
    assert ask(made, IN_SHOP, "no.tulle.internal") is None  # now such answers come from a template
    for name in ("db", "test.pg", "up.tulle.internal"):
        assert ask(made, IN_SHOP, name) == {"10.1.0.7"}
    assert ask(made, IN_SHOP, "pg") == {"10.1.0.7", "10.1.0.8"}
    assert ask(made, IN_SHOP, "web") == {"10.1.0.6"}
    assert ask(made, IN_SHOP, "db.shop") == {"10.1.0.1", "10.1.0.2"}


def test_a_link_on_the_shared_network_hides_an_external_name() -> None:
    _, made = with_names(View(links=(("api.example.org", "mock"),)), "mock 10.32.0.1")
    assert ask(made, IN_SHOP, "api.example.org") == {"10.32.0.1"}


def test_a_link_waits_while_its_container_may_still_be_learned() -> None:
    server, made = with_names(View(links=(("db", "pg"),)), "db 10.32.0.1")
    server.learn(NOW)
    assert made.answer_udp(dns.message.make_query("db", "A").to_wire(), IN_SHOP.packed) is Verdict.WAIT
    server.add("pg", "pg", IPv4Address("10.32.0.2"), NOW)
    assert ask(made, IN_SHOP, "db") == {"10.32.0.2"}


def test_any_name_of_a_starting_container_could_be_a_link() -> None:
    _, made = with_names(View(starting=True), "db 10.32.0.1")
    for name in ("db", "unknown", "api.example.org"):
        assert made.answer_udp(dns.message.make_query(name, "A").to_wire(), IN_SHOP.packed) is Verdict.WAIT
    assert ask(made, IN_SHOP, "db.tulle.internal") == {"10.32.0.1"}


def test_names_of_the_own_project_on_a_bridge_are_left_to_docker() -> None:
    server, _ = with_names(View(), "db.shop 10.1.0.1", "a.b.shop 10.1.0.1", "web.shop 10.1.0.2")
    made, bridged = NetworkAnswers(server, 1, Random(1), first=True), frozenset({"DB", "a.b", "cache"})
    made.set_views([SHOP], {IN_SHOP: View(ON_SHOP, bridged=bridged)})

    def query(name: str) -> tuple[bytes, bytes]:
        return dns.message.make_query(name, "A").to_wire(), IN_SHOP.packed

    for name in ("db", "a.b", "shop"):  # a container there may have the name of a tulle network
        assert made.answer_udp(*query(name)) is Verdict.FORWARD
        assert made.answer_relative(*query(name), tcp=False) is None
        assert not made.answer_searched(*query(f"{name}.corp.example"), tcp=False)
    assert ask(made, IN_SHOP, "db.shop") == ask(made, IN_SHOP, "db.tulle.internal") == {"10.1.0.1"}

    made.update_views({IN_SHOP: View(ON_SHOP, bridged=bridged, undecided=True)})
    assert made.answer_udp(*query("db")) is made.answer_udp(*query("cache")) is Verdict.WAIT
    assert ask(made, IN_SHOP, "web") == {"10.1.0.2"}


def test_an_alias_hides_the_mail_servers_of_an_external_domain() -> None:
    _, made = with_names(View(ON_SHOP), "example.org.shop 10.1.0.1")
    reply = made.answer_udp(dns.message.make_query("example.org", "MX").to_wire(), IN_SHOP.packed)
    message = dns.message.from_wire(reply)
    assert (message.rcode(), message.answer) == (dns.rcode.NOERROR, [])
