"""Which containers serve the ports that all hosts publish."""

from collections import Counter
from ipaddress import IPv4Address
from itertools import permutations

import pytest

from tulle.errors import UserError
from tulle.host.firewall.published_ports import ANY, Forward, cluster_table, rules_of
from tulle.host.nftables import nft
from tulle.mesh.peername import PeerName
from tulle.names.catalog import Kind, encode_name
from tulle.names.directory import Directory
from tulle.names.entry import Entry, Key
from tulle.names.hostname import wire_form
from tulle.names.visible import View, VisibleNames
from tulle.resources.balancing import SHARES, hash_buckets, share_count
from tulle.resources.channel import PublishedPort
from tulle.resources.port_claims import claim_name, claim_of_name, claims_for, setting_for
from tulle.resources.port_forms import Port, parse_ports, parts_outside
from tulle.resources.port_queue import queued
from tulle.resources.published_ports import MAX_BACKENDS, Backend, Service, overridden, services

HTTPS, DNS = Port("tcp", 443), Port("udp", 53)
HERE, OLD = PeerName(1), PeerName(2)


def names_for(label: str, name: str) -> list[str]:
    return list(map(claim_name, claims_for(label, name)))


def with_place(name: str, directory: Directory, *settings: PublishedPort, project: str = "") -> str:
    """The name of a claim with its place in the queue."""
    claim = claim_of_name(f"{name}.tulle.internal.", "tulle.internal.")
    return claim_name(queued(claim, directory, "tulle.internal.", settings, project))


def containers(*names: tuple[str, str], host: PeerName = HERE, into: Directory | None = None) -> Directory:
    """A directory with these names and addresses."""
    made = into or Directory("tulle.internal.")
    for name, address in names:
        made.add(Entry(Key(f"{name}.tulle.internal.", host, address, int(IPv4Address(address))), 0, 0))
    return made


def behind(
    directory: Directory, *settings: PublishedPort, zones: tuple[str, ...] = ()
) -> dict[Port, Service]:
    return services(
        directory,
        "tulle.internal.",
        {one: one == "attic" for one in zones},
        directory.services,
        settings,
        lambda host: host != OLD,
    )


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
    there = containers(("web", "10.32.0.1"), ("web", "10.32.0.2"), ("_unhealthy.web", "10.32.0.2"))
    containers(("web", "10.32.0.3"), host=OLD, into=there)
    found = behind(there, PublishedPort("tcp", 443, "web", 8443))
    assert found == {HTTPS: Service("web", targets(("10.32.0.1", 8443)))}
    assert behind(containers(), PublishedPort("udp", 53, "dns", 53)) == {DNS: Service("dns", frozenset())}


def test_each_container_serves_the_port_in_its_own_label() -> None:
    there = containers(("web", "10.32.0.1"), ("web", "10.32.0.2"), ("web", "10.32.0.3"))
    for address, label in (("10.32.0.1", "443:8443"), ("10.32.0.2", "443:9443")):
        containers(*((name, address) for name in names_for(label, "web")), into=there)
    first, second = PublishedPort("tcp", 443, "web", 80), PublishedPort("tcp", 443, "web", 81)
    labelled = ("10.32.0.1", 8443), ("10.32.0.2", 9443)
    assert behind(there)[HTTPS].targets == targets(*labelled)
    assert behind(there, first, second)[HTTPS].targets == targets(*labelled, ("10.32.0.3", 80))


def test_the_first_name_has_a_port_that_several_want() -> None:
    there = containers(("web", "10.32.0.1"), ("api", "10.32.0.2"), ("_443-80._tcp.web", "10.32.0.1"))
    found = behind(there, PublishedPort("tcp", 443, "api", 80))
    assert found == {HTTPS: Service("api", targets(("10.32.0.2", 80)), ("web",))}


def test_a_name_that_comes_later_waits_for_the_port() -> None:
    there = containers(("_443-80._tcp.web", "10.32.0.1"))

    def place(name: str, *settings: PublishedPort) -> str:
        return with_place(name, there, *settings)

    assert place("_443-81._tcp.Web") == "_443-81._tcp.web"
    assert place("_443-80._udp.api") == "_443-80._udp.api"
    assert place("_443-80._udp.api", PublishedPort("udp", 443, "web", 80)) == "_443-80-1._udp.api"
    containers((place("_443-80._tcp.blog"), "10.32.0.2"), into=there)
    containers((place("_443-80._tcp.api"), "10.32.0.3"), into=there)
    assert place("_443-80._tcp.blog") == "_443-80-1._tcp.blog"
    assert behind(there)[HTTPS] == Service("web", targets(("10.32.0.1", 80)), ("blog", "api"))


def test_containers_on_isolated_networks_have_the_zone_of_their_network() -> None:
    there = containers(("_443-80._tcp.web.my-shop", "10.5.0.1"), ("web.my-shop", "10.5.0.2"))
    found = behind(there, PublishedPort("tcp", 443, "web", 81, "My Shop"), zones=("my-shop",))
    assert found[HTTPS].targets == targets(("10.5.0.1", 80), ("10.5.0.2", 81), zone="my-shop")


def test_the_network_can_be_a_part_of_the_name_unless_it_is_internal() -> None:
    there = containers(("web.shop", "10.5.0.1"), ("web.attic", "10.6.0.1"))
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
        names_for(label, name)


def test_a_container_is_not_called_by_the_names_of_its_ports() -> None:
    there = containers(*((name, "10.32.0.1") for name in ("web", *names_for("443, 53/udp", "web"))))
    for names in (there, VisibleNames(there, wire_form("tulle.internal."), View(), ())):
        assert names.reverse(IPv4Address("10.32.0.1")) == "web.tulle.internal."


def test_names_with_impossible_ports_publish_nothing() -> None:
    names = "_0-80._tcp.web", "_443-0._tcp.web", "_65536-80._tcp.web", "_443-80._icmp.web", "_443._tcp.web"
    assert behind(containers(*((name, "10.32.0.1") for name in names))) == {}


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
    there = containers(*(("web", address) for address, _ in places))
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


def test_new_forms_pass_through_names_and_wait_in_their_queue() -> None:
    label = "[2001:db8::1]:5000-5100:6000-6100/udp/affinity"
    ((port, _),) = parse_ports(label)
    there = containers((*names_for(label, "pbx"), "10.32.0.1"))
    later = with_place(names_for(label, "api")[0], there)
    containers((later, "10.32.0.2"), into=there)
    assert behind(there) == {port: Service("pbx", targets(("10.32.0.1", 6000)), ("api",))}


FORMS = "443:80", "443:80/affinity", "127.0.0.1:443:80/affinity", "0.0.0.0:443:80", "440-450"


def publish(directory: Directory, label: str, name: str, address: str, *settings: PublishedPort) -> Port:
    (wanted,) = names_for(label, name)
    claim = with_place(wanted, directory, *settings)
    containers((claim, address), into=directory)
    return parse_ports(label)[0][0]


def waiting(directory: Directory, *settings: PublishedPort) -> dict[Port, list[Port]]:
    return overridden({port: service.place for port, service in behind(directory, *settings).items()})


@pytest.mark.parametrize(("first", "later"), list(permutations(FORMS, 2)))
def test_a_later_service_waits_in_any_form(first: str, later: str) -> None:
    there = containers()
    running, new = publish(there, first, "shop", "10.32.0.1"), publish(there, later, "blog", "10.32.0.2")
    publish(there, first, "shop", "10.32.0.3")
    assert waiting(there) == {new: [running]}
    assert len(behind(there)[running].targets) == 2, "a later replica joins the first place"

    there, setting = containers(), setting_for(running, "shop", 80, "")
    publish(there, later, "blog", "10.32.0.2", setting)
    assert waiting(there, setting) == {new: [running]}


def test_a_service_keeps_its_place_when_an_update_adds_affinity() -> None:
    there = containers()
    plain = publish(there, "443:80", "shop", "10.32.0.1")
    publish(there, "443:80", "blog", "10.32.0.2")
    updated = publish(there, "443:80/affinity", "shop", "10.32.0.3")
    for key in there.at(int(IPv4Address("10.32.0.1"))):
        there.discard(key)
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
    there = containers()

    def start(project: str, address: str) -> None:
        containers((encode_name(project, Kind.PROJECT), address), ("web", address), into=there)
        claim = with_place("_443-80._tcp.web", there, project=project)
        containers((claim, address), into=there)

    def served(port: Port) -> tuple[list[str], tuple[str, ...]]:
        service = behind(there, PublishedPort("udp", 53, "web", 53))[port]
        return sorted(str(backend.address) for backend in service.targets), service.projects

    for project, address in (("shop", "10.32.0.1"), ("blog", "10.32.0.2"), ("shop", "10.32.0.3")):
        start(project, address)
    assert served(HTTPS) == (["10.32.0.1", "10.32.0.3"], ("shop", "blog")), "the first project keeps the port"
    assert served(DNS) == (["10.32.0.2"], ("blog", "shop"))
    containers(("_443-80._tcp.web", "10.32.0.4"), into=there)
    assert "10.32.0.4" in served(HTTPS)[0], "a replica on a host with version 0.7 announces no project"
    for address in ("10.32.0.1", "10.32.0.3", "10.32.0.4"):
        for key in there.at(int(IPv4Address(address))):
            there.discard(key)
    assert served(HTTPS) == (["10.32.0.2"], ())


def test_a_name_keeps_its_port_while_no_replica_is_ready() -> None:
    """The plain stand-in arrives later, and not at all from a host whose daemon is down."""
    there = containers(("_unhealthy._443-443._tcp.web", "10.32.0.1"), ("_443-443-1._tcp.api", "10.32.0.2"))
    assert behind(there) == {HTTPS: Service("web", frozenset(), others=("api",))}
    replica = "_443-443._tcp.web"
    for project in ("", "shop"):
        assert with_place(replica, there, project=project) == replica
