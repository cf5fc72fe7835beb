"""The names of the client's own project never reach other DNS servers, even where they are public domains."""

import dns.message
import pytest

from names.answers_lab import IN_SHOP, SHOP, ask, with_names
from tulle.names.resolver import Verdict
from tulle.names.visible import View, Zone

VIEW = View(frozenset({Zone("shop", SHOP, name="shop.com")}), own_names=frozenset({"db", "app", "store-db"}))


@pytest.mark.gate
@pytest.mark.parametrize("rtype", ["A", "AAAA", "TXT", "HTTPS"])
@pytest.mark.parametrize(
    "name", ["db.shop", "DB.Shop", "tasks.app", "tasks.app.shop", "store-db-1.shop", "db.shop.com"]
)
def test_an_own_name_without_a_container_does_not_exist(name: str, rtype: str) -> None:
    assert ask(with_names(VIEW)[1], IN_SHOP, name, rtype) is None


def test_an_own_name_with_a_container_has_only_its_addresses() -> None:
    _, answers = with_names(VIEW, "db.shop 10.1.0.1")
    assert ask(answers, IN_SHOP, "db.shop") == ask(answers, IN_SHOP, "tasks.db") == {"10.1.0.1"}
    assert ask(answers, IN_SHOP, "db.shop", "TXT") == set()


@pytest.mark.parametrize("name", ["example.shop", "tasks.org", "db.com", "www.db.shop", "tasks.example.shop"])
def test_other_names_are_forwarded(name: str) -> None:
    query = dns.message.make_query(name, "A").to_wire()
    assert with_names(VIEW)[1].answer_udp(query, IN_SHOP.packed) is Verdict.FORWARD
