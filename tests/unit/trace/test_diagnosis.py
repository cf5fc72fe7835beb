"""What is concluded from facts: each failure is identified, and a path that works is never blamed."""

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from tulle.trace.diagnosis import diagnose
from tulle.trace.external_name import external_name
from tulle.trace.facts import DnsAnswer, Found, Hop, Interface, Location, Replies, Sightings, Trace
from tulle.trace.missing import missing
from tulle.trace.path import End, Silence, TracedPath

WEB = Location(peer="1", host="h1", name="web", container="netns:web", address="10.32.0.1", names=["web.t."])
DB = Location(peer="3", host="h3", name="db", container="netns:db", address="10.40.0.2", names=["db.t."])
HOST = Location(peer="3", host="h3", name="h3")


def interface(address: str, **changes: Any) -> Interface:
    usual: dict[str, Any] = {"name": "tulle0", "up": True, "mtu": 1376, "addresses": [address]}
    return Interface(**{**usual, "route": "tulle0", **changes})


ANSWERED = Replies(ping=True, sent=10, size=1376, full_size=1376)
SILENT = Replies(full_size=1376)
DIRECT = Hop(at="h1", to="h3", transport="fastdp", rtt=0.4, loss=0.0)
HEALTHY = TracedPath(
    start=End(WEB, interface(WEB.address)),
    end=End(DB, interface(DB.address)),
    wanted_name="db",
    replies=ANSWERED,
    names=DnsAnswer(server="10.0.0.1", answered=True, addresses=[DB.address]),
    hops=[DIRECT],
)


def lines(found: Trace) -> list[str]:
    return [f"{step.location} {step.detail}: {step.status}: {step.text}" for step in found.steps]


def problems(found: Trace) -> list[str]:
    return [f"{step.location}: {step.text}" for step in found.steps if step.status == "problem"]


def test_a_healthy_path_has_a_line_for_each_hop() -> None:
    found = diagnose(HEALTHY)
    assert found.reached
    assert lines(found) == [
        "web 10.32.0.1 on h1: ok: sends through its interface tulle0",
        "web 10.32.0.1 on h1: ok: finds the name db",
        "h1 → h3 : ok: fastdp, 0.4 ms, no loss",
        "db 10.40.0.2 on h3: ok: answers ping",
    ]


def test_only_one_ip_version_works() -> None:
    for replies in (replace_answers(ipv6=True), replace_answers(ping=False)):
        assert "over IPv" not in str(lines(diagnose(replace(HEALTHY, replies=replies))))
    found = diagnose(replace(HEALTHY, replies=replace_answers(ipv6=False)))
    assert found.reached
    assert "h1 → h3 : note: db answers over IPv4, but not over IPv6" in lines(found)
    found = diagnose(replace(HEALTHY, replies=replace_answers(ping=False, ipv6=True)))
    assert "h1 → h3 : note: db answers over IPv6, but not over IPv4" in lines(found)


def replace_answers(**changes: Any) -> Replies:
    return msgspec.structs.replace(ANSWERED, **changes)


def test_a_relay_and_a_closed_port() -> None:
    relayed = Hop(at="h1", to="h3", via="h2", via_peer="2", transport="fastdp", rtt=0.2, advice="open UDP")
    path = replace(
        HEALTHY,
        port=5432,
        end=End(DB, interface(DB.address, port="closed")),
        replies=Replies(ping=True, size=1376, full_size=1376, port="closed"),
        hops=[relayed, Hop(at="h2", to="h3", transport="fastdp", rtt=0.2)],
    )
    found = diagnose(path)
    assert not found.reached
    assert problems(found) == ["db: port 5432 is closed: nothing listens"]
    relay = "fastdp, 0.4 ms, no loss; relayed by h2, because h1 cannot reach h3 directly"
    assert f"h1 → h3 : note: {relay}" in lines(found)


ISOLATED = msgspec.structs.replace(DB, network="shop")
DEAD = Hop(at="h1", to="h3", problem="no daemon runs on h3")


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"end": End(DB, Interface())}, "db: its interface was removed"),
        ({"end": End(DB, interface(DB.address, up=False))}, "db: its interface tulle0 is down"),
        ({"start": End(WEB, interface("10.9.9.9"))}, "web: its interface tulle0 has 10.9.9.9, and not"),
        ({"start": End(WEB, interface(WEB.address, mac_changed=True))}, "web: the MAC address"),
        ({"start": End(WEB, interface(WEB.address, route="eth0"))}, "leave through eth0"),
        ({"end": End(DB, interface(DB.address, route=""))}, "10.32.0.1, which is in another subnet"),
        ({"end": End(DB, interface(DB.address, route="", is_near=True))}, "somebody removed or blocked it"),
        ({"end": End(DB, interface(DB.address, gateway="10.9.9.9", is_near=True))}, "to the router 10.9.9.9"),
        ({"end": End(ISOLATED)}, "h1 → h3: web is on the shared network and db is on the network shop"),
        ({"hops": [DEAD]}, "h1 → h3: no daemon runs on h3"),
        (
            {"end": End(DB, interface(DB.address, blocked_by=["ip filter FORWARD"]))},
            "h3: a rule in ip filter FORWARD drops packets between containers",
        ),
    ],
)
def test_each_failure_is_identified(changes: dict[str, Any], problem: str) -> None:
    found = diagnose(replace(HEALTHY, replies=SILENT, **changes))
    assert not found.reached
    assert len(problems(found)) == 1
    assert problem in problems(found)[0]
    assert not problems(diagnose(replace(HEALTHY, **changes))), "the end answers, so nothing is wrong"


def test_packets_for_the_mac_address_of_somebody_else() -> None:
    start = End(WEB, interface(WEB.address, neighbour="02:00:00:00:00:09"))
    path = replace(HEALTHY, start=start, end=End(DB, interface(DB.address, mac="02:00:00:00:00:02")))
    (found,) = problems(diagnose(replace(path, replies=SILENT)))
    assert "to the MAC address 02:00:00:00:00:09, but db has 02:00:00:00:00:02" in found
    assert "MAC" not in "".join(lines(diagnose(path)))


@pytest.mark.parametrize(
    ("use", "listens_on", "answer", "problem"),
    [
        ("closed", [], "closed", "port 80 is closed: nothing listens"),
        ("", [], "closed", "port 80 is closed: nothing listens, or a policy or firewall rejects it"),
        (
            "elsewhere",
            ["127.0.0.1"],
            "closed",
            "port 80 is closed: the application listens only on 127.0.0.1",
        ),
        ("elsewhere", ["::"], "closed", "port 80 is closed: the application listens only on ::"),
        ("full", ["0.0.0.0"], "silent", "port 80 does not answer: the application does not accept"),
        ("open", ["0.0.0.0"], "silent", "a firewall closes port 80"),
        ("open", ["0.0.0.0"], "closed", "a firewall closes port 80"),
    ],
)
def test_a_port_that_is_not_open(use: Any, listens_on: list[str], answer: Any, problem: str) -> None:
    end = End(DB, interface(DB.address, port=use, listens_on=listens_on))
    replies = msgspec.structs.replace(ANSWERED, port=answer)
    (found,) = problems(diagnose(replace(HEALTHY, port=80, end=end, replies=replies)))
    assert problem in found


def test_the_rule_that_closes_a_port_may_be_on_a_host() -> None:
    replies = msgspec.structs.replace(ANSWERED, port="silent")
    end = End(DB, interface(DB.address, port="open"), Sightings(host_rules=["bridge f sub"]))
    path = replace(HEALTHY, port=80, end=end, replies=replies)
    assert not path.is_clear
    assert not replace(path, replies=msgspec.structs.replace(ANSWERED, port="closed")).is_clear
    (advice,) = (step.advice for step in diagnose(path).steps if step.status == "problem")
    assert advice == "look for the rule in bridge f sub on h3"


def test_a_name_that_also_resolves_to_a_container_without_a_listener() -> None:
    opened = msgspec.structs.replace(ANSWERED, port="open")
    for port, replies, is_named in ((80, ANSWERED, True), (80, opened, False), (None, ANSWERED, False)):
        found = diagnose(
            replace(HEALTHY, port=port, replies=opened, same_named={"10.40.0.9": replies}),
        )
        assert found.reached
        assert ("db also resolves to 10.40.0.9" in "".join(lines(found))) == is_named


def test_a_host_whose_containers_answer_is_not_off() -> None:
    end = replace(HEALTHY.end, silence=Silence("h3 is off", "start it", is_complete=True))
    assert "h3 is off" in "".join(lines(diagnose(replace(HEALTHY, end=end, replies=SILENT))))
    assert "h3 is off" not in "".join(lines(diagnose(replace(HEALTHY, end=end))))
    silent = Hop(at="h1", to="h3", problem="h3 is off", is_silent=True)
    found = "".join(lines(diagnose(replace(HEALTHY, end=end, hops=[silent]))))
    assert "packets of containers pass, but h3 answers no others" in found


def test_dns_is_not_blamed_for_an_interface_that_is_down() -> None:
    down = End(WEB, interface(WEB.address, up=False))
    path = replace(HEALTHY, start=down, replies=SILENT, names=DnsAnswer(server="10.0.0.1"))
    assert problems(diagnose(path)) == ["web: its interface tulle0 is down"]


@pytest.mark.parametrize(("ahead", "told"), [(2, False), (7200, True)])
def test_clocks_that_differ(ahead: int, told: bool) -> None:
    start, end = (
        End(location, interface(location.address, clock=1.8e9 + more))
        for location, more in ((WEB, 0), (DB, ahead))
    )
    found = diagnose(replace(HEALTHY, start=start, end=end))
    assert found.reached
    assert ("the clocks of the hosts differ by 120 minutes" in "".join(lines(found))) == told


def test_firewalls_that_may_block_the_hosts_are_reported() -> None:
    blocked = Hop(at="h1", to="h3", problem="no packets get through", advice="open UDP")
    path = replace(HEALTHY, replies=SILENT, hops=[blocked], drops={"h3": ["ip filter INPUT"]})
    advice = "open UDP; look for rules that drop packets in ip filter INPUT on h3"
    assert [step.advice for step in diagnose(path).steps if step.status == "problem"] == [advice]


SENT, ARRIVED = ["container", "port", "tunnel"], ["container", "port"]


@pytest.mark.parametrize(
    ("at_start", "at_end", "problem"),
    [
        (Sightings(), Sightings(), "web: no packet leaves it"),
        (Sightings(sent=ARRIVED, host_rules=["ip f"]), Sightings(), "h1 drops packets from web to db"),
        (Sightings(sent=SENT), Sightings(), "packets from web to db leave h1, but do not arrive at h3"),
        (Sightings(sent=SENT), Sightings(received=["tunnel"]), "h3 drops packets from web to db"),
        (Sightings(sent=SENT), Sightings(received=SENT), "db: the packets arrive, but it does not answer"),
        (Sightings(sent=SENT), Sightings(received=SENT, sent=SENT), "leave h3, but do not arrive at h1"),
        (Sightings(sent=SENT, received=SENT), Sightings(received=SENT, sent=SENT), "web: the answers arrive"),
    ],
)
def test_packets_stop_after_the_last_place_that_sees_them(
    at_start: Sightings, at_end: Sightings, problem: str
) -> None:
    start, end = replace(HEALTHY.start, seen=at_start), replace(HEALTHY.end, seen=at_end)
    found = diagnose(replace(HEALTHY, replies=SILENT, start=start, end=end))
    assert [problem in one for one in problems(found)] == [True]


@pytest.mark.parametrize("transport", ["fastdp", "wireguard", "sleeve"])
def test_only_plain_vxlan_needs_a_second_port(transport: str) -> None:
    start, end = replace(HEALTHY.start, seen=Sightings(sent=SENT)), replace(HEALTHY.end, seen=Sightings())
    hop = msgspec.structs.replace(DIRECT, transport=transport)
    found = diagnose(replace(HEALTHY, replies=SILENT, start=start, end=end, hops=[hop]))
    (advice,) = (step.advice for step in found.steps if step.status == "problem")
    assert "6783" in advice
    assert ("6784" in advice) == (transport == "fastdp")


def test_replies_that_come_too_late_are_not_dropped() -> None:
    seen = Sightings(sent=SENT, received=SENT)
    start, end = replace(HEALTHY.start, seen=seen), replace(HEALTHY.end, seen=seen)
    slow = msgspec.structs.replace(DIRECT, rtt=1200.0)
    found = diagnose(replace(HEALTHY, replies=SILENT, start=start, end=end, hops=[slow]))
    assert problems(found) == [
        "h1 → h3: the answers arrive, but too late: packets need 1200 ms there and back"
    ]


def test_dns_mtu_and_unknown_results_are_diagnosed() -> None:
    unknown = replace(HEALTHY, names=DnsAnswer(server="10.0.0.1", answered=True))
    assert problems(diagnose(unknown)) == ["web: the name db does not exist for it"]
    small = replace(HEALTHY, replies=Replies(ping=True, full_size=1376))
    assert problems(diagnose(small)) == ["h1 → h3: small packets pass, but none of 1376 bytes"]
    asked_back = replace(HEALTHY, start=End(WEB, silence=Silence("h1 is old")), returned=True)
    assert diagnose(asked_back).reached
    assert [one for one in lines(diagnose(asked_back)) if one.startswith("web")] == [
        "web 10.32.0.1 on h1: unknown: h1 is old, so the packets were sent from db instead",
        "web 10.32.0.1 on h1: ok: finds the name db",
        "web 10.32.0.1 on h1: ok: answers ping",
    ]
    mute = replace(HEALTHY, replies=Replies(port="closed", full_size=1376))
    assert diagnose(mute).reached
    assert "does not answer ping, but TCP" in lines(diagnose(mute))[-1]


def test_hosts_can_be_endpoints() -> None:
    first = msgspec.structs.replace(HOST, peer="1", host="h1", name="h1")
    both = TracedPath(start=End(first), end=End(HOST), hops=[DIRECT])
    assert diagnose(both).reached
    assert not diagnose(replace(both, hops=[DEAD])).reached
    exposed = diagnose(TracedPath(start=End(WEB), end=End(HOST), hops=[DIRECT]))
    assert problems(exposed) == ["h3: this host itself is not connected to the container network"]
    silent = msgspec.structs.replace(HOST, is_silent=True)  # as one with Weave Net
    for hop, reached in ((DIRECT, True), (DEAD, False)):
        found = diagnose(TracedPath(start=End(WEB), end=End(silent), hops=[hop]))
        assert found.reached == reached
        assert "h3 : unknown: it does not tell whether it is connected" in str(lines(found))


def test_missing_endpoints_are_diagnosed() -> None:
    absent = missing("db", Found(), [DEAD])
    assert [step.status for step in absent.steps] == ["problem", "unknown"]
    assert "all addresses" in missing("db", Found(full=True), []).steps[1].text
    dead = DnsAnswer(server="10.0.0.1", answered=True, silent=["192.0.2.1"])
    assert "DNS server 192.0.2.1 does not answer" in external_name(WEB, "example.org", dead).steps[0].text


def test_the_advice_has_the_name_that_docker_knows() -> None:
    box = msgspec.structs.replace(WEB, container="ab" * 32)
    path = replace(HEALTHY, start=End(box, interface(WEB.address)), end=End(ISOLATED))
    for join in ("", "docker network connect shop.tulle web"):
        advice = "".join(step.advice for step in diagnose(replace(path, join=join)).steps)
        assert f"`{join or 'docker network connect shop web'}` on h1" in advice


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"names": ["_unhealthy.db.t."], "reason": "one-off"}, "it is a one-off container"),
        ({"names": ["_unhealthy.db.t."], "reason": "stopping"}, "it is stopping"),
        ({"names": ["_unhealthy.db.t."], "reason": "health check"}, "its health check has not passed"),
        ({"names": ["_unhealthy.db.t."]}, "it is not ready"),
        ({"is_drained": True}, "its host is drained"),
    ],
)
def test_why_a_name_resolves_to_other_containers(changes: dict[str, Any], cause: str) -> None:
    end = End(msgspec.structs.replace(DB, **changes), interface(DB.address))
    names = DnsAnswer(server="10.0.0.1", answered=True, addresses=["10.40.0.3"])
    found = diagnose(replace(HEALTHY, end=end, names=names))
    assert not problems(found)
    assert f"note: {cause}, so its name resolves to others" in "".join(lines(found))


@pytest.mark.parametrize(("fault", "command"), [({"paused": True}, "unpause"), ({"name": ""}, "restart")])
def test_the_advice_for_a_service_names_its_container(fault: dict[str, Any], command: str) -> None:
    service = msgspec.structs.replace(DB, container="ab" * 32, own_name="shop-db-1")
    path = replace(HEALTHY, end=End(service, interface(DB.address, **fault)))
    assert f"`docker {command} shop-db-1`" in "".join(step.advice for step in diagnose(path).steps)


def test_the_advice_has_the_port_of_the_hosts() -> None:
    hop = Hop(at="h1", to="h2", problem="no answer", is_silent=True)
    assert "TCP port 7000 pass" in str(diagnose(replace(HEALTHY, hops=[hop], mesh_port=7000)))
    lost = replace(
        HEALTHY,
        start=replace(HEALTHY.start, seen=Sightings(sent=["container", "port", "tunnel"])),
        end=replace(HEALTHY.end, seen=Sightings()),
        replies=Replies(),
        hops=[Hop(at="h1", to="h2", transport="fastdp")],
        mesh_port=7000,
    )
    assert "open UDP ports 7000 and 7001" in str(diagnose(lost))


def test_a_host_is_never_advised_to_join_a_network() -> None:
    web = End(msgspec.structs.replace(WEB, network="shop", names=[]))
    host = End(Location(peer=DB.peer, host="h2", name="h2", address="10.32.0.9"))
    for path in TracedPath(start=web, end=host), TracedPath(start=host, end=web):
        assert f"`tulle container attach {WEB.container}` on h1" in str(diagnose(path))
