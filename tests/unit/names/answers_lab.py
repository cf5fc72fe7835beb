"""A name server with records on several networks, and queries to it."""

from ipaddress import IPv4Address, IPv4Network
from random import Random

import dns.flags
import dns.message
import dns.rcode
import dns.reversename

from names.builders import OTHER, Disk, entry, nameserver
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names import weave
from tulle.names.learning import SYNC_TIMEOUT
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.names.resolver import Verdict
from tulle.names.visible import View, Zone

NOW = Instant(1000.0, 1_700_000_000.0)
SHOP, BLOG = IPv4Network("10.1.0.0/24"), IPv4Network("10.2.0.0/24")
IN_SHOP, IN_BLOG, IN_BOTH, IN_SHARED, ANYBODY = map(
    IPv4Address, ("10.1.0.9", "10.2.0.9", "10.1.0.8", "10.32.0.9", "10.32.0.8")
)


def ask(made: NetworkAnswers, asker: IPv4Address, name: str, rtype: str = "A") -> set[str] | None:
    """The addresses; None if there is no such name. Twice, since answers are kept."""
    query = dns.message.make_query(name, rtype).to_wire()
    found = []
    for answer in (
        made.answer_udp(query, asker.packed),
        made.answer_udp(query, asker.packed),
        made.answer_tcp(query, asker.packed),
    ):
        assert isinstance(answer, bytes)
        message = dns.message.from_wire(answer)
        missing = message.rcode() == dns.rcode.NXDOMAIN
        found.append(None if missing else {str(one) for each in message.answer for one in each})
    assert found[0] == found[1] == found[2]
    return found[0]


def with_names(view: View, *records: str) -> tuple[Nameserver, NetworkAnswers]:
    """Records are a name and an address. The client IN_SHOP has the ``view``."""
    server = Nameserver(PeerName(1), "tulle.internal")
    for name, address in map(str.split, records):
        server.add(address, f"{name}.tulle.internal", IPv4Address(address), NOW)
    made = NetworkAnswers(server, 1, Random(1))
    made.set_views([SHOP, BLOG], {IN_SHOP: view})
    return server, made


ON_SHOP = frozenset({Zone("shop", SHOP)})
OWN_AND_OTHER = frozenset({Zone("shop", SHOP, own_project=True), Zone("blog", BLOG)})


def restarted(
    view: View, remote: list[str], *local: str, first: bool = False
) -> tuple[Nameserver, NetworkAnswers]:
    """After a power cut. The host with the ``remote`` names is still off."""
    before, disk = nameserver(), Disk()
    for name, address in map(str.split, local):
        before.add(address, f"{name}.tulle.internal", IPv4Address(address), NOW)
    entries = [entry(name, OTHER, address) for name, address in map(str.split, remote)]
    before.merge("weave", weave.encode(0, {one.key: one for one in entries}), OTHER, False, NOW)
    before.snapshot.is_enabled = True
    before.tick(NOW)
    disk.keep(before)
    server = nameserver(restored=disk.records())
    server.learn(NOW)
    server.tick(NOW)
    made = NetworkAnswers(server, 1, Random(1), first)
    made.set_views([SHOP, BLOG], {IN_SHOP: view})
    return server, made


def waits(made: NetworkAnswers, name: str) -> bool:
    return made.answer_udp(dns.message.make_query(name, "A").to_wire(), IN_SHOP.packed) is Verdict.WAIT


def time_out_sync(server: Nameserver) -> None:
    server.learning.extend_sync(NOW)
    assert server.next_deadline() == NOW.mono + SYNC_TIMEOUT
    server.tick(NOW.later(SYNC_TIMEOUT))
