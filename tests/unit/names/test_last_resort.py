"""The names of an unreachable permanent host resolve if no other container has them."""

from ipaddress import IPv4Address
from random import Random

import pytest

from names.answers_lab import BLOG, IN_SHOP, NOW, ON_SHOP, OWN_AND_OTHER, SHOP, ask, restarted, waits
from names.builders import OTHER, entry
from tulle.mesh.outages import RESTART, SEARCH
from tulle.mesh.peername import PeerName
from tulle.names import weave
from tulle.names.learning import LEARNING
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.visible import View

DB = "10.1.0.5"
LATER = NOW.later(3 * SEARCH)


def announce(server: Nameserver, name: str, address: str) -> None:
    announced = entry(name, OTHER, address)
    server.known_peers({OTHER})
    server.merge("weave", weave.encode(0, {announced.key: announced}), OTHER, False, NOW)


def after_outage(is_permanent: bool = True) -> tuple[Nameserver, NetworkAnswers]:
    server = Nameserver(PeerName(99), "tulle.internal")
    server.absent.set_permanent({OTHER} if is_permanent else set())
    answers = NetworkAnswers(server, 1, Random(1))
    answers.set_views([SHOP, BLOG], {IN_SHOP: View(OWN_AND_OTHER, shared=False)})
    announce(server, "db.shop", DB)
    assert ask(answers, IN_SHOP, "xx.tulle.internal") is None  # makes a template for names of this length
    server.known_peers(set())
    server.peers_gone([OTHER], NOW)
    for seconds in (RESTART, RESTART + SEARCH, 3 * SEARCH):
        server.tick(NOW.later(seconds))
    return server, answers


@pytest.mark.parametrize("name", ["db", "db.shop", "db.tulle.internal", "nearest.db", "tasks.db"])
def test_the_names_stay_until_the_host_is_removed(name: str) -> None:
    server, answers = after_outage()
    assert ask(answers, IN_SHOP, name) == {DB}
    assert not server.directory.names(), "policy and published ports do not see them"
    server.absent.forget(OTHER)
    assert ask(answers, IN_SHOP, "db") is None


def test_a_host_whose_addresses_may_be_reused_is_no_last_resort() -> None:
    assert ask(after_outage(is_permanent=False)[1], IN_SHOP, "db") is None
    server, answers = after_outage()
    server.absent.set_permanent(set())
    assert ask(answers, IN_SHOP, "db") is None


def test_a_live_container_on_another_network_takes_precedence() -> None:
    server, answers = after_outage()
    server.add("other", "db.blog.tulle.internal", IPv4Address("10.2.0.5"), LATER)
    assert ask(answers, IN_SHOP, "db") == {"10.2.0.5"}


def test_an_address_that_a_live_container_has_is_left_out() -> None:
    server, answers = after_outage()
    assert ask(answers, IN_SHOP, "db") == {DB}
    server.add("heir", "admin.shop.tulle.internal", IPv4Address(DB), LATER)
    assert ask(answers, IN_SHOP, "db") is None


def test_the_names_end_when_the_host_announces_others() -> None:
    server, answers = after_outage()
    announce(server, "cache.shop", "10.1.0.6")
    assert ask(answers, IN_SHOP, "db") is None


def test_the_names_end_when_the_host_returns_without_any() -> None:
    server, answers = after_outage()
    server.known_peers({OTHER})
    server.tick(LATER)
    assert ask(answers, IN_SHOP, "db") == {DB}
    server.tick(LATER.later(RESTART))
    assert ask(answers, IN_SHOP, "db") is None


def test_a_new_daemon_uses_stored_names_only_after_it_has_waited_for_newer_ones() -> None:
    server, answers = restarted(View(ON_SHOP, shared=False), [f"db.shop {DB}"])
    server.known_peers(set())
    server.absent.set_permanent({OTHER})
    assert waits(answers, "db")
    server.tick(NOW.later(LEARNING))
    assert ask(answers, IN_SHOP, "db") == {DB}
