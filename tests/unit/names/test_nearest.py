"""`nearest.NAME` narrows the answer for NAME to the client's host, and changes no other answer."""

from ipaddress import IPv4Address
from random import Random

import dns.message
import dns.rcode
import pytest

from names.answers_lab import (
    ANYBODY,
    BLOG,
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
from names.builders import OTHER, entry
from tulle.names import weave
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.projects import Project
from tulle.names.resolver import Verdict
from tulle.names.visible import View, Zone
from tulle.networks.ipv6 import with_prefix

REMOTE = {"10.1.0.101", "10.1.0.102"}


def with_remote_replicas(view: View, *local: str) -> tuple[Nameserver, NetworkAnswers]:
    server, answers = with_names(view, *local)
    entries = [entry("cache.shop", OTHER, address) for address in REMOTE]
    server.known_peers(frozenset({server.peer, OTHER}))
    server.merge("weave", weave.encode(0, {one.key: one for one in entries}), OTHER, False, NOW)
    return server, answers


@pytest.mark.parametrize("name", ["cache", "CACHE.shop", "cache.tulle.internal", "cache.shop.tulle.internal"])
def test_local_replicas_come_first(name: str) -> None:
    _, answers = with_remote_replicas(View(ON_SHOP), "cache.shop 10.1.0.1", "cache.shop 10.1.0.2")
    assert ask(answers, IN_SHOP, f"Nearest.{name}") == {"10.1.0.1", "10.1.0.2"}
    assert ask(answers, IN_SHOP, name) == {"10.1.0.1", "10.1.0.2", *REMOTE}


@pytest.mark.parametrize("local", [(), ("_unhealthy.cache.shop 10.1.0.1",), ("cache.blog 10.2.0.1",)])
def test_without_a_ready_local_replica_on_that_network_all_others_are_used(local: tuple[str, ...]) -> None:
    _, answers = with_remote_replicas(View(OWN_AND_OTHER), *local)
    assert ask(answers, IN_SHOP, "nearest.cache") == REMOTE


def test_a_drained_host_is_used_only_if_the_others_have_failed() -> None:
    server, answers = with_remote_replicas(View(ON_SHOP), "cache.shop 10.1.0.1")
    server.directory.set_drained(frozenset({server.peer}))
    assert ask(answers, IN_SHOP, "nearest.cache") == REMOTE
    server.directory.set_failed(frozenset({OTHER}))
    assert ask(answers, IN_SHOP, "nearest.cache") == {"10.1.0.1"}


def test_a_replica_that_is_not_ready_does_not_prefer_itself() -> None:
    view, itself = View(ON_SHOP, hidden=frozenset({IN_SHOP})), f"_unhealthy.cache.shop {IN_SHOP}"
    assert ask(with_remote_replicas(view, itself)[1], IN_SHOP, "nearest.cache") == REMOTE
    assert ask(with_names(view, itself)[1], IN_SHOP, "nearest.cache") == {str(IN_SHOP)}


@pytest.mark.parametrize("local_has_ipv6", [True, False])
def test_ipv6_gets_the_same_replicas(local_has_ipv6: bool) -> None:
    local = IPv4Address("10.1.0.1")
    server, answers = with_remote_replicas(View(ON_SHOP), f"cache.shop {local}")
    server.directory.has_ipv6 = lambda address: local_has_ipv6 or address != local
    expected = {str(with_prefix(local))} if local_has_ipv6 else set()
    assert ask(answers, IN_SHOP, "nearest.cache", "AAAA") == expected


def test_other_networks_stay_hidden() -> None:
    _, answers = with_remote_replicas(View(ON_SHOP), "cache.shop 10.1.0.1")
    for name in ("nearest.cache.tulle.internal", "nearest.cache.shop.tulle.internal", "nearest"):
        assert ask(answers, ANYBODY, name) is None


def test_a_local_namesake_of_another_project_is_not_preferred() -> None:
    view = View(ON_SHOP, project=Project("shop", frozenset({"cache"})))
    foreign = "cache.shop 10.1.0.1", "0123456789ab.shop 10.1.0.1"
    assert ask(with_remote_replicas(view, *foreign)[1], IN_SHOP, "nearest.cache") == REMOTE
    assert ask(with_names(view, *foreign)[1], IN_SHOP, "nearest.cache") is None


@pytest.mark.parametrize("bridged", [frozenset(), frozenset({"cache"})])
def test_a_container_called_nearest_keeps_its_names(bridged: frozenset[str]) -> None:
    server, _ = with_names(View(), "nearest.cache 10.2.0.7", "cache.shop 10.1.0.1")
    answers = NetworkAnswers(server, 1, Random(1), first=True)
    answers.set_views([SHOP, BLOG], {IN_SHOP: View(ON_SHOP | {Zone("cache", BLOG)}, bridged=bridged)})
    for name in ("nearest", "nearest.cache", "nearest.cache.tulle.internal"):
        assert ask(answers, IN_SHOP, name) == {"10.2.0.7"}


def test_a_link_with_that_alias_keeps_its_container() -> None:
    view = View(ON_SHOP, links=(("nearest.cache", "other"),))
    _, answers = with_remote_replicas(view, "cache.shop 10.1.0.1", "other.shop 10.1.0.101")
    assert ask(answers, IN_SHOP, "nearest.cache") == {"10.1.0.101"}


@pytest.mark.gate
@pytest.mark.parametrize("first", [True, False])
@pytest.mark.parametrize("kind", ["A", "AAAA", "HTTPS", "TXT"])
@pytest.mark.parametrize("client", [IN_SHOP, ANYBODY])
def test_the_name_of_a_stopped_service_is_not_forwarded(first: bool, kind: str, client: IPv4Address) -> None:
    answers = NetworkAnswers(with_names(View())[0], 1, Random(1), first=first)
    answers.set_views([SHOP], {IN_SHOP: View(ON_SHOP)})
    query = dns.message.make_query("Nearest.app", kind).to_wire()
    for reply in (answers.answer_udp(query, client.packed), answers.answer_tcp(query, client.packed)):
        assert isinstance(reply, bytes)
        assert dns.message.from_wire(reply).rcode() == dns.rcode.NXDOMAIN


def test_external_names_and_services_on_a_bridge_are_forwarded() -> None:
    server, _ = with_names(View(), "example.org 10.32.0.1", "db.shop 10.1.0.1")
    answers = NetworkAnswers(server, 1, Random(1), first=True)
    answers.set_views([SHOP], {IN_SHOP: View(ON_SHOP, bridged=frozenset({"db"}))})
    verdicts = dict.fromkeys(("tasks.org", "nearest.example.org", "db"), Verdict.FORWARD)
    for name, verdict in (verdicts | {"nearest.db": Verdict.FORWARD_PLAIN}).items():
        query = dns.message.make_query(name, "A").to_wire()
        assert answers.answer_udp(query, IN_SHOP.packed) is verdict, name


@pytest.mark.parametrize("local", [(), ("db.blog 10.2.0.1",)])
def test_after_a_start_it_waits_like_the_plain_name(local: tuple[str, ...]) -> None:
    server, answers = restarted(View(OWN_AND_OTHER), ["db.shop 10.1.0.1"], *local, first=True)
    time_out_sync(server)
    assert waits(answers, "nearest.db")


@pytest.mark.parametrize(
    "view",
    [
        View(ON_SHOP, bridged=frozenset({"nearest.cache"})),
        View(ON_SHOP, links=(("nearest.cache", "container-on-a-bridge"),)),
    ],
)
def test_an_alias_that_only_docker_knows_is_left_to_docker(view: View) -> None:
    server, _ = with_names(View(), "cache.shop 10.1.0.1")
    answers = NetworkAnswers(server, 1, Random(1), first=True)
    answers.set_views([SHOP], {IN_SHOP: view})
    query = dns.message.make_query("nearest.cache", "A").to_wire()
    assert answers.answer_udp(query, IN_SHOP.packed) is Verdict.FORWARD


def test_a_client_whose_networks_are_not_known_yet_waits() -> None:
    answers = NetworkAnswers(with_names(View(), "cache.shop 10.1.0.1")[0], 1, Random(1), first=True)
    answers.set_views([SHOP], {})
    assert waits(answers, "nearest.cache")
