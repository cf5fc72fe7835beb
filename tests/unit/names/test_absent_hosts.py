"""AAAA records last as long as A records while a host has no daemon."""

from ipaddress import IPv4Address

from names.builders import write
from tulle.events import Save
from tulle.instant import Instant
from tulle.mesh.outages import RESTART
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver

HERE, THERE = PeerName(1), PeerName(2)
DUAL, PLAIN = IPv4Address("10.32.0.1"), IPv4Address("10.32.0.2")


def at(seconds: float) -> Instant:
    return Instant(seconds, 1_700_000_000 + seconds)


def hear(here: Nameserver, now: Instant) -> None:
    there = Nameserver(THERE, "tulle.internal")
    for address in (DUAL, PLAIN):
        there.add(str(address), "db", address, at(0))
    write(there)
    here.known_peers({HERE, THERE})
    for payload in there.encode_all("weave", now):
        here.merge("weave", payload, THERE, False, now)


def after_its_daemon_died() -> Nameserver:
    here, advertised = Nameserver(HERE, "tulle.internal"), {DUAL}
    here.directory.has_ipv6 = advertised.__contains__
    hear(here, at(0))
    here.peers_gone([THERE], at(0))
    advertised.clear()
    return here


def with_ipv6(server: Nameserver) -> list[IPv4Address]:
    assert server.lookup("db") == (DUAL, PLAIN)
    return list(filter(server.has_ipv6, server.lookup("db")))


def test_aaaa_records_stay_until_the_next_daemon_has_had_time_to_advertise_its_containers() -> None:
    here = after_its_daemon_died()
    for seconds in range(5, 5000, 5):
        here.host_alive(THERE, at(seconds))
        here.tick(at(seconds))
    assert with_ipv6(here) == [DUAL]
    hear(here, at(5000))
    assert with_ipv6(here) == [DUAL]
    generation = here.generation
    here.tick(at(5000 + RESTART - 1))
    assert here.next_deadline() == 5000 + RESTART
    here.tick(at(5000 + RESTART))
    assert with_ipv6(here) == []
    assert here.generation > generation, "cached answers are dropped"


def test_aaaa_records_outlive_a_restart_of_this_daemon() -> None:
    here = after_its_daemon_died()
    here.save_others(at(1))
    saved = [(event.kind, event.key, event.value) for event in here.collect() if isinstance(event, Save)]
    again = Nameserver(HERE, "tulle.internal", saved)
    again.tick(at(2))
    assert with_ipv6(again) == [DUAL]
