"""Which containers serve the ports that all hosts publish."""

from collections import Counter
from ipaddress import IPv4Address
from itertools import permutations

import pytest
from msgspec import structs

from testlib.known_containers import DOMAIN, KnownContainers, ports_of, running
from tulle.errors import UserError
from tulle.host.firewall.published_ports import ANY, Forward, cluster_table, rules_of
from tulle.host.nftables import nft
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key
from tulle.names.hostname import wire_form
from tulle.names.readiness import Reason
from tulle.names.visible import View, VisibleNames
from tulle.resources.balancing import SHARES, hash_buckets, share_count
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.record import BackendPort, State
from tulle.resources.port_claims import PortRequest, claims_for, setting_for
from tulle.resources.port_forms import Port, parse_ports, parts_outside
from tulle.resources.port_queue import queued
from tulle.resources.published_ports import MAX_BACKENDS, Backend, Service, overridden, services

HTTPS, DNS = Port("tcp", 443), Port("udp", 53)
OLD = PeerName(2)


def place_for(
    known: KnownContainers, label: str, name: str, *settings: PublishedPort, project: str = ""
) -> int:
    ((port, target),) = parse_ports(label)
    return queued(PortRequest(0, name, port, target), known.catalog, settings, project).place


def publish(
    known: KnownContainers, label: str, name: str, address: str, *settings: PublishedPort, project: str = ""
) -> Port:
    """Start a container whose label has one port."""
    place = place_for(known, label, name, *settings, project=project)
    known.add(running(name, address, ports_of(label, place), project=project))
    return parse_ports(label)[0][0]


def behind(
    known: KnownContainers, *settings: PublishedPort, zones: tuple[str, ...] = ()
) -> dict[Port, Service]:
    is_internal = {zone: zone == "attic" for zone in zones}
    return services(known.catalog, is_internal, known.catalog.ports, settings, lambda host: host != OLD)


def targets(*places: tuple[str, int], zone: str = "") -> frozenset[Backend]:
    return frozenset(Backend(IPv4Address(address), port, zone) for address, port in places)


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("443", [(HTTPS, 443)]),
        (" 443:8443, 53/UDP,", [(HTTPS, 8443), (DNS, 53)]),
        ("10000-10100/udp/affinity", [(Port("udp", 10000, 101, affinity=True), 10000)]),
        ("8000-8001:9000-9001", [(Port("tcp", 8000, 2), 9000)]),
        ("127.0.0.1:8080:80", [(Port("tcp", 8080, address="127.0.0.1"), 80)]),
        ("[2001:DB8::0:1]:443", [(Port("tcp", 443, address="2001:db8::1"), 443)]),
        ("53/udp 53/tcp", [(DNS, 53), (Port("tcp", 53), 53)]),
    ],
)
def test_ports_are_parsed(text: str, ports: list[tuple[Port, int]]) -> None:
    assert parse_ports(text) == ports


@pytest.mark.parametrize(
    "text",
    [
        "",
        "https",
        "0",
        "65536",
        "443:0",
        "443/icmp",
        "1:2:3",
        "-1",
        "443:1 443:2",
        "9-1",
        "1-9:80",
        "1-9 5",
        "1-2000:3001-5000",
        "[::1]:80",
        "1.2.3:80",
    ],
)
def test_other_text_is_refused(text: str) -> None:
    with pytest.raises(UserError, match="port"):
        parse_ports(text)


def test_a_setting_forwards_to_all_healthy_containers_with_the_name() -> None:
    there = KnownContainers(
        running("web", "10.32.0.1"),
        running("web", "10.32.0.2", not_ready=Reason.HEALTH_CHECK),
        running("web", "10.32.0.3", host=OLD),
    )
    there.add_names(running("web", "10.32.0.2"))  # a stand-in
    found = behind(there, PublishedPort("tcp", 443, "web", 8443))
    assert found == {HTTPS: Service("web", targets(("10.32.0.1", 8443)))}
    assert behind(KnownContainers(), PublishedPort("udp", 53, "dns", 53)) == {
        DNS: Service("dns", frozenset())
    }


def test_each_container_serves_the_port_in_its_own_label() -> None:
    there = KnownContainers(running("web", "10.32.0.3"))
    for address, label in (("10.32.0.1", "443:8443"), ("10.32.0.2", "443:9443")):
        publish(there, label, "web", address)
    first, second = PublishedPort("tcp", 443, "web", 80), PublishedPort("tcp", 443, "web", 81)
    labelled = ("10.32.0.1", 8443), ("10.32.0.2", 9443)
    assert behind(there)[HTTPS].targets == targets(*labelled)
    assert behind(there, first, second)[HTTPS].targets == targets(*labelled, ("10.32.0.3", 80))


def test_the_first_name_has_a_port_that_several_want() -> None:
    there = KnownContainers(running("web", "10.32.0.1", ports_of("443:80")), running("api", "10.32.0.2"))
    found = behind(there, PublishedPort("tcp", 443, "api", 80))
    assert found == {HTTPS: Service("api", targets(("10.32.0.2", 80)), ("web",))}


def test_a_name_that_comes_later_waits_for_the_port() -> None:
    there = KnownContainers(running("Web", "10.32.0.1", ports_of("443:80")))
    assert place_for(there, "443:81", "web") == 0
    assert place_for(there, "443:80/udp", "api") == 0
    assert place_for(there, "443:80/udp", "api", PublishedPort("udp", 443, "web", 80)) == 1
    publish(there, "443:80", "blog", "10.32.0.2")
    publish(there, "443:80", "api", "10.32.0.3")
    assert place_for(there, "443:80", "blog") == 1
    assert behind(there)[HTTPS] == Service("web", targets(("10.32.0.1", 80)), ("blog", "api"))


def test_containers_on_isolated_networks_have_the_zone_of_their_network() -> None:
    there = KnownContainers(
        running("web.my-shop", "10.5.0.1", ports_of("443:80")), running("web.my-shop", "10.5.0.2")
    )
    found = behind(there, PublishedPort("tcp", 443, "web", 81, "My Shop"), zones=("my-shop",))
    assert found[HTTPS].targets == targets(("10.5.0.1", 80), ("10.5.0.2", 81), zone="my-shop")


def test_the_network_can_be_a_part_of_the_name_unless_it_is_internal() -> None:
    there = KnownContainers(running("web.shop", "10.5.0.1"), running("web.attic", "10.6.0.1"))
    settings = PublishedPort("tcp", 443, "web.shop", 80), PublishedPort("udp", 53, "web.attic", 53)
    found = behind(there, *settings, zones=("shop", "attic"))
    assert (found[HTTPS].targets, found[DNS].targets) == (targets(("10.5.0.1", 80), zone="shop"), targets())


@pytest.mark.parametrize(
    ("label", "name"),
    [(" ".join(map(str, range(1, 200))), "web"), ("443", "a..b"), ("443", "a." * 110 + "b")],
    ids=["too many ports", "an empty part", "too long"],
)
def test_a_label_that_gives_no_names(label: str, name: str) -> None:
    with pytest.raises(UserError):
        claims_for(label, name)


def test_a_container_is_not_called_by_the_names_of_its_ports() -> None:
    there = KnownContainers(running("web", "10.32.0.1", ports_of("443, 53/udp"))).directory
    for names in (there, VisibleNames(there, wire_form("tulle.internal."), View(), ())):
        assert names.reverse(IPv4Address("10.32.0.1")) == "web.tulle.internal."


@pytest.mark.parametrize(
    ("port", "target"),
    [("0/tcp", 80), ("443/tcp", 0), ("65536/tcp", 80), ("443/icmp", 80), ("1-9/tcp", 65535)],
)
def test_a_record_with_an_impossible_port_publishes_nothing(port: str, target: int) -> None:
    there = KnownContainers(running("web", "10.32.0.1"))
    there.endpoints.replace(None, running("web", "10.32.0.1", [BackendPort(port=port, target=target)]))
    assert behind(there) == {}


def test_a_port_in_a_dns_name_publishes_nothing() -> None:
    there = KnownContainers()
    there.add_names(running("web", "10.32.0.1", ports_of("443")))
    assert behind(there) == {}


def test_a_record_applies_only_while_its_container_has_names() -> None:
    """A failed or fenced host loses its names, but not its records."""
    record = running("web", "10.32.0.1", ports_of("443"))
    there = KnownContainers(record)
    there.withdraw_names("10.32.0.1")
    assert (behind(there), place_for(there, "443", "api")) == ({}, 0)
    for host, holder in ((OLD, record.endpoints[0].holder), (record.host, "docker:new")):
        there.directory.add(Entry(Key(f"web.{DOMAIN}", host, holder, int(IPv4Address("10.32.0.1"))), 0, 0))
        assert behind(there) == {}, "a container that reuses the address inherits no port"
    there.add_names(record)
    assert behind(there)[HTTPS].targets == targets(("10.32.0.1", 443))


@pytest.mark.parametrize("change", [{"state": State.STOPPED}, {"is_second_copy": True}])
def test_a_record_ends_its_ports_before_its_names_are_gone(change: dict[str, object]) -> None:
    record = running("web", "10.32.0.1", ports_of("443"))
    there = KnownContainers(record)
    there.endpoints.replace(record, structs.replace(record, **change))
    assert (behind(there), there.endpoints.by_address, there.endpoints.by_port) == ({}, {}, {})


def test_only_the_share_of_a_container_that_exited_moves() -> None:
    three = targets(*((f"10.32.0.{number}", 80) for number in range(1, 4)))
    before = hash_buckets(three)
    assert sorted(number for numbers in before.values() for number in numbers) == list(range(SHARES))
    gone, *rest = sorted(three)
    after = hash_buckets(frozenset(rest))
    assert all(set(before[one]) <= set(after[one]) for one in rest)
    assert not hash_buckets(frozenset())
    assert hash_buckets(frozenset([gone])) == {gone: list(range(SHARES))}


def test_only_the_containers_that_get_connections_are_listed() -> None:
    places = [(str(IPv4Address("10.32.0.1") + number), 80) for number in range(MAX_BACKENDS + 9)]
    there = KnownContainers(*(running("web", address) for address, _ in places))
    assert behind(there, PublishedPort("tcp", 443, "web", 80))[HTTPS].targets == targets(
        *places[:MAX_BACKENDS]
    )


def test_more_containers_need_no_more_rules_or_sets() -> None:
    def requests(count: int) -> int:
        replicas = frozenset(Backend(IPv4Address(number), 80) for number in range(count))
        return len(
            nft.encode(cluster_table(rules_of(Forward(HTTPS, replicas, ANY[4])), (), spares_listeners=True))
        )

    assert requests(64) == requests(2)


@pytest.mark.slow
@pytest.mark.parametrize("count", [33, 64, 65, MAX_BACKENDS])
def test_many_backends_have_equal_shares_and_most_clients_stay(count: int) -> None:
    def owners(backends: int) -> list[Backend]:
        buckets = hash_buckets(frozenset(Backend(IPv4Address(number), 80) for number in range(backends)))
        by_share = {number: backend for backend, numbers in buckets.items() for number in numbers}
        return [
            by_share[number * share_count(backends) // share_count(count)]
            for number in range(share_count(count))
        ]

    before, after = owners(count - 1), owners(count)
    shares = Counter(after).values()
    assert len(shares) == count
    assert max(shares) - min(shares) <= 1
    assert sum(old == new for old, new in zip(before, after, strict=True)) > 0.7 * len(after)


def test_new_forms_pass_through_records_and_wait_in_their_queue() -> None:
    label = "[2001:db8::1]:5000-5100:6000-6100/udp/affinity"
    there = KnownContainers()
    port = publish(there, label, "pbx", "10.32.0.1")
    publish(there, label, "api", "10.32.0.2")
    assert behind(there) == {port: Service("pbx", targets(("10.32.0.1", 6000)), ("api",))}


FORMS = "443:80", "443:80/affinity", "127.0.0.1:443:80/affinity", "0.0.0.0:443:80", "440-450"


def waiting(known: KnownContainers, *settings: PublishedPort) -> dict[Port, list[Port]]:
    return overridden({port: service.place for port, service in behind(known, *settings).items()})


@pytest.mark.parametrize(("first", "later"), list(permutations(FORMS, 2)))
def test_a_later_service_waits_in_any_form(first: str, later: str) -> None:
    there = KnownContainers()
    serving, new = publish(there, first, "shop", "10.32.0.1"), publish(there, later, "blog", "10.32.0.2")
    publish(there, first, "shop", "10.32.0.3")
    assert waiting(there) == {new: [serving]}
    assert len(behind(there)[serving].targets) == 2, "a later replica joins the first place"

    there, setting = KnownContainers(), setting_for(serving, "shop", 80, "")
    publish(there, later, "blog", "10.32.0.2", setting)
    assert waiting(there, setting) == {new: [serving]}


def test_a_service_keeps_its_place_when_an_update_adds_affinity() -> None:
    there = KnownContainers()
    plain = publish(there, "443:80", "shop", "10.32.0.1")
    publish(there, "443:80", "blog", "10.32.0.2")
    updated = publish(there, "443:80/affinity", "shop", "10.32.0.3")
    there.withdraw_names("10.32.0.1")
    assert waiting(there) == {plain: [updated]}


def test_a_range_leaves_out_the_ports_that_take_precedence() -> None:
    wide, narrow, local = Port("tcp", 400, 100), Port("tcp", 490, 20), HTTPS._replace(address="127.0.0.1")
    found = overridden(dict.fromkeys([wide, narrow, local, HTTPS, DNS, Port("udp", 400, 100)], 0))
    assert found == {wide: [HTTPS, local, narrow], local: [HTTPS]}
    assert parts_outside(wide, (other.numbers for other in found[wide])) == [
        Port("tcp", 400, 43),
        Port("tcp", 444, 46),
    ]


def test_a_port_does_not_mix_the_services_of_two_projects() -> None:
    there = KnownContainers()

    def served(port: Port) -> tuple[list[str], tuple[str, ...]]:
        service = behind(there, PublishedPort("udp", 53, "web", 53))[port]
        return sorted(str(backend.address) for backend in service.targets), service.projects

    for project, address in (("shop", "10.32.0.1"), ("blog", "10.32.0.2"), ("shop", "10.32.0.3")):
        publish(there, "443:80", "web", address, project=project)
    assert served(HTTPS) == (["10.32.0.1", "10.32.0.3"], ("shop", "blog")), "the first project keeps the port"
    assert served(DNS) == (["10.32.0.2"], ("blog", "shop"))
    publish(there, "443:80", "web", "10.32.0.4")
    assert "10.32.0.4" in served(HTTPS)[0], "a replica without a project joins any project"
    for address in ("10.32.0.1", "10.32.0.3", "10.32.0.4"):
        there.withdraw_names(address)
    assert served(HTTPS) == (["10.32.0.2"], ())


def test_a_name_keeps_its_port_while_no_replica_is_ready() -> None:
    there = KnownContainers(running("web", "10.32.0.1", ports_of("443"), not_ready=Reason.HEALTH_CHECK))
    publish(there, "443", "api", "10.32.0.2")
    assert behind(there) == {HTTPS: Service("web", frozenset(), others=("api",))}
    for project in ("", "shop"):
        assert place_for(there, "443", "web", project=project) == 0


def test_a_container_whose_record_is_missing_joins_no_project() -> None:
    """Its names can arrive before its record, and go after it."""
    setting, there = PublishedPort("tcp", 443, "web", 80), KnownContainers()
    unknown = running("web", "10.32.0.2")
    named = structs.replace(unknown.endpoints[0], names=("web", "0123456789ab"))
    there.add_names(structs.replace(unknown, endpoints=(named,)))
    assert behind(there, setting)[HTTPS].targets == targets(("10.32.0.2", 80))
    there.add(running("web", "10.32.0.1", project="shop"))
    assert behind(there, setting)[HTTPS].targets == targets(("10.32.0.1", 80))
    there.endpoints.replace(None, unknown)
    assert len(behind(there, setting)[HTTPS].targets) == 2, "it has turned out to have no project"
