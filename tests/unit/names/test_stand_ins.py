from ipaddress import IPv4Address

from names.builders import write
from tulle.instant import Instant
from tulle.mesh.channel import Broadcast
from tulle.mesh.peername import PeerName
from tulle.names.hostname import wire_form
from tulle.names.nameserver import Nameserver
from tulle.names.visible import View, VisibleNames

NOW = Instant(100.0, 1_700_000_000.0)
DOMAIN = "tulle.internal."
A, B = PeerName(1), PeerName(2)
WEB, SICK = "web.tulle.internal.", "_unhealthy.web.tulle.internal."
ONE, TWO = IPv4Address("10.32.0.1"), IPv4Address("10.32.0.2")


def pair() -> tuple[Nameserver, Nameserver]:
    servers = Nameserver(A, DOMAIN), Nameserver(B, DOMAIN)
    for server in servers:
        server.known_peers({A, B})
    return servers


def settle(*servers: Nameserver, full_disk: Nameserver | None = None) -> None:
    """Let everybody work and tell the others, until there is nothing more to say."""
    for _ in range(20):
        sent = False
        for server in servers:
            if server.next_deadline() <= NOW.mono:
                server.tick(NOW)
            if server is not full_disk:
                write(server)
            outbox, server.outbox[:] = list(server.outbox), []
            for item in outbox:
                assert isinstance(item, Broadcast)
                for payload in server.encode_some("weave", item.keys, NOW):
                    sent = True
                    for other in servers:
                        if other is not server:
                            other.merge("weave", payload, server.peer, True, NOW)
        if not sent:
            return
    raise AssertionError("the hosts never agree")


def records(server: Nameserver) -> set[tuple[str, int]]:
    """What a peer reads that knows nothing of health: live names and their addresses."""
    return {(entry.key.hostname, entry.key.address) for entry in server.entries() if entry.live}


def test_health_reaches_other_hosts_with_a_full_disk_but_new_names_do_not() -> None:
    one, two = pair()
    one.add("c1", WEB, ONE, NOW)
    two.add("c2", WEB, TWO, NOW)
    settle(one, two)
    one.add("c1", SICK, ONE, NOW)
    one.add("c1", "new", ONE, NOW)
    settle(one, two, full_disk=one)
    assert records(two) == {(SICK, int(ONE)), (WEB, int(TWO))}
    one.add("c1", WEB, ONE, NOW)
    settle(one, two, full_disk=one)
    assert records(two) == {(WEB, int(ONE)), (WEB, int(TWO))}


def test_the_plain_name_of_an_unhealthy_container_exists_while_nobody_else_has_it() -> None:
    one, two = pair()
    one.add("c1", WEB, ONE, NOW)
    settle(one, two)
    one.add("c1", SICK, ONE, NOW)
    one.remove("c1", WEB, ONE, NOW)
    settle(one, two)
    assert records(two) == {(WEB, int(ONE)), (SICK, int(ONE))}
    assert one.names_of("c1") == [SICK]
    two.add("c2", WEB, TWO, NOW)
    settle(one, two)
    assert records(one) == {(WEB, int(TWO)), (SICK, int(ONE))}
    two.container_gone("c2", NOW)
    settle(one, two)
    assert records(two) == {(WEB, int(ONE)), (SICK, int(ONE))}
    one.container_gone("c1", NOW)
    settle(one, two)
    assert records(two) == set()


def test_unhealthy_containers_on_two_hosts_both_keep_the_name() -> None:
    servers = one, two = pair()
    one.add("c1", SICK, ONE, NOW)
    two.add("c2", SICK, TWO, NOW)
    settle(*servers)
    assert one.lookup("web") == two.lookup("web") == (ONE, TWO)


def test_a_container_that_recovers_has_its_name_without_a_gap() -> None:
    servers = one, two = pair()
    one.add("c1", SICK, ONE, NOW)
    settle(*servers)
    one.add("c1", WEB, ONE, NOW)
    one.remove("c1", SICK, ONE, NOW)
    assert records(one) == {(WEB, int(ONE))}
    settle(*servers)
    assert records(two) == {(WEB, int(ONE))}
    assert one.names_of("c1") == [WEB]


def test_an_unhealthy_container_that_gets_another_name_loses_both_forms() -> None:
    servers = one, two = pair()
    one.add("c1", SICK, ONE, NOW)
    settle(*servers)
    one.remove("c1", SICK, ONE, NOW)
    settle(*servers)
    assert records(two) == set()


def test_tulle_prefers_a_ready_container_before_the_other_host_has_reacted() -> None:
    one, two = pair()
    one.add("c1", SICK, ONE, NOW)
    settle(one, two)
    two.add("c2", WEB, TWO, NOW)
    assert set(two.lookup("web")) == {ONE, TWO}
    seen = VisibleNames(two.directory, wire_form(DOMAIN), View(), ())
    assert seen.addresses(wire_form(WEB)) == (TWO,)


def test_a_new_replica_gets_its_name_beside_one_that_is_ready() -> None:
    one, two = pair()
    one.add("c1", WEB, ONE, NOW)
    two.add("c2", SICK, TWO, NOW)
    settle(one, two)
    assert records(one) == {(WEB, int(ONE)), (SICK, int(TWO))}
    two.add("c2", WEB, TWO, NOW)
    two.remove("c2", SICK, TWO, NOW)
    settle(one, two)
    assert records(one) == records(two) == {(WEB, int(ONE)), (WEB, int(TWO))}
