"""The resolver has nothing to say about a name that has none of the suffixes."""

from ipaddress import IPv4Address, IPv4Network
from itertools import product
from random import Random

import dns.message
import pytest

from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names import suffixes
from tulle.names.hostname import wire_form
from tulle.names.nameserver import Nameserver
from tulle.names.resolver import Resolver, Verdict
from tulle.names.visible import View, VisibleNames, Zone

NOW, DOMAIN, SHOP = Instant(0, 0), "corp.example.", IPv4Network("10.1.0.0/24")
VIEW = View(frozenset([Zone("my-shop", SHOP, name="My.Shop")]), links=(("Link.org", "db"),))
NAMES = {
    "db.my-shop": "10.1.0.1",
    "api.com.my-shop": "10.1.0.2",
    "_unhealthy.db.org.my-shop": "10.1.0.3",
    "web": "10.32.0.1",
    "Web.com": "10.32.0.2",
}
STARTS = "db", "web", "api", "link", "new", "api.com", "db.org", "web.com", "1.0.1.10"
ENDS = "com", "org", "my-shop", "my.shop", "my.shop.tulle", "tulle", "dns.podman", "in-addr.arpa", DOMAIN[:-1]


@pytest.mark.parametrize("is_learning", [False, True])
@pytest.mark.parametrize("zones", [[], ["my-shop"]])
def test_the_resolver_forwards_all_other_names(is_learning: bool, zones: list[str]) -> None:
    server, domain = Nameserver(PeerName(1), DOMAIN), wire_form(DOMAIN)
    common = suffixes.of_cluster(DOMAIN, zones)
    known = common | suffixes.of_view(VIEW)
    server.directory.name_listeners.append(lambda name: known.update(suffixes.of_name(name, domain, common)))
    for name, address in NAMES.items():
        server.add(name, f"{name}.{DOMAIN}", IPv4Address(address), NOW)
    if is_learning:
        server.learn(NOW)
    resolver = Resolver(server, 1, Random(1), True, VisibleNames(server.directory, domain, VIEW, [SHOP]))

    names = [f"{start}.{end}." for start, end in product(STARTS, ENDS)]
    external = [name for name in names if not wire_form(name).endswith(tuple(known))]
    assert {"db.com.", "api.org.", "new.com."} <= set(external)
    for name in external:
        query = dns.message.make_query(name, "A").to_wire()
        outcome = resolver.answer_udp(query), resolver.answer_relative(query), resolver.may_learn(query)
        assert outcome == (Verdict.FORWARD, None, False), name


def test_ordinary_names_need_no_suffix_of_their_own() -> None:
    common = suffixes.of_cluster(DOMAIN, ["shop"])
    for name in ("web", "db.shop"):
        assert not suffixes.of_name(wire_form(f"{name}.{DOMAIN}"), wire_form(DOMAIN), common)
