"""Docker's network driver: persistent networks, endpoints, and what a joining container is told."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from ipaddress import IPv4Address, IPv4Network
from itertools import permutations

import msgspec
import pytest

from testlib.stand_ins import async_returning
from tulle.errors import UserError
from tulle.host.firewall.default_gateway import Routed
from tulle.networks.network import SHARED
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord
from tulle.runtimes.docker.plugin.protocol.plugin_messages import PORTS, veth_of

from .conftest import Docker, Refused

ONE, TWO = "a1" * 32, "b2" * 32
BOX = "/var/run/docker/netns/0123456789ab"
GENERIC = "com.docker.network.generic"


def destinations(joined: dict) -> list[str]:  # type: ignore[type-arg]
    return [route["Destination"] for route in joined["StaticRoutes"]]


async def test_a_container_joins_and_leaves(docker: Docker) -> None:
    await docker.network("n1")
    joined = await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX)
    assert joined["InterfaceName"] == {"SrcName": "tia1a1a1a1a1a1", "DstPrefix": "eth"}
    assert joined["Gateway"] == ""
    assert destinations(joined) == ["224.0.0.0/4", "169.254.53.53/32"]
    assert docker.at(ONE).container.reference == BOX
    assert docker.veths.moved_interfaces.prepared == [docker.at(ONE).container]
    for call in ("Leave", "DeleteEndpoint", "DeleteEndpoint"):
        await docker.call(f"NetworkDriver.{call}", NetworkID="n1", EndpointID=ONE)
    assert docker.veths.removed == [veth_of(ONE)]
    assert docker.driver.endpoints() == []


async def test_docker_is_told_a_mac_address_only_if_it_has_none(docker: Docker) -> None:
    await docker.network("n1")
    words = {"NetworkID": "n1", "EndpointID": ONE}
    own = {"Address": "10.32.0.1/16", "MacAddress": "02:42:00:00:00:01"}
    assert await docker.call("NetworkDriver.CreateEndpoint", **words, Interface=own) == {"Interface": {}}
    assert docker.at(ONE).mac == "02:42:00:00:00:01"
    answer = await docker.call("NetworkDriver.CreateEndpoint", **words, Interface={"Address": "10.32.0.1/16"})
    assert answer["Interface"]["MacAddress"] == docker.at(ONE).mac


async def test_no_two_containers_have_one_mac_address(docker: Docker) -> None:
    """Tools that update containers repeat the MAC address of the former one, which may still run."""
    await docker.network("n1")
    for ident, address in ((ONE, "10.32.0.1/16"), (TWO, "10.32.0.2/16")):
        given = {"Address": address, "MacAddress": "76:6f:00:07:00:01"}
        words = {"NetworkID": "n1", "EndpointID": ident, "Interface": given}
        assert await docker.call("NetworkDriver.CreateEndpoint", **words) == {"Interface": {}}
    assert docker.at(ONE).mac == given["MacAddress"] != docker.at(TWO).mac


async def test_a_second_network_repeats_no_route(docker: Docker) -> None:
    await docker.network("n1")
    await docker.network("n2", "10.40.0.0/24")
    await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX)
    joined = await docker.endpoint("n2", TWO, "10.40.0.1/24", BOX)
    assert destinations(joined) == ["169.254.53.52/31"], "Docker refuses duplicates"


async def test_multicast_works_after_a_container_left_its_first_network(docker: Docker) -> None:
    await docker.network("n1")
    await docker.network("n2", "10.40.0.0/24")
    await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX)
    await docker.endpoint("n2", TWO, "10.40.0.1/24", BOX)
    for network, ident in (("n1", ONE), ("n2", TWO)):
        await docker.call("NetworkDriver.Leave", NetworkID=network, EndpointID=ident)
    assert docker.veths.routes_added == [veth_of(TWO)]


async def test_a_container_is_not_in_a_subnet_and_in_a_part_of_it(docker: Docker, refused: Refused) -> None:
    await docker.network("n1")
    await docker.network("n2", "10.32.7.0/24")
    await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX)
    with refused("--ipalloc-default-subnet"):
        await docker.endpoint("n2", TWO, "10.32.7.1/24", BOX)


UNPUBLISHED: dict[str, list[object]] = {PORTS: []}


async def test_the_host_is_the_gateway_of_networks_with_egress(docker: Docker) -> None:
    await docker.network("n1")
    await docker.network("n2", "10.40.0.0/24", gateway="10.40.0.1")
    await docker.network("n3", "10.41.0.0/24", **{"com.docker.network.internal": True})
    own, inner = IPv4Network("10.40.0.0/24"), IPv4Network("10.41.0.0/24")
    await docker.driver.stop()
    assert docker.routed == Routed.of([IPv4Network("10.32.0.0/16")], [own, inner])
    ways = {
        network: (await docker.endpoint(network, ident, address, f"{BOX}{network}", **UNPUBLISHED))["Gateway"]
        for network, ident, address in (
            ("n1", ONE, "10.32.0.1/16"), ("n2", TWO, "10.40.0.2/24"), ("n3", "c3" * 32, "10.41.0.1/24"))
    }  # fmt: skip
    assert ways == {"n1": "169.254.53.53", "n2": "10.40.0.1", "n3": ""}
    await docker.call("NetworkDriver.DeleteNetwork", NetworkID="n3")
    await docker.driver.stop()
    assert docker.routed.without == {own}


@pytest.mark.parametrize("has_early_container", [False, True])
async def test_a_new_network_is_routed_once_it_is_published_or_used(
    docker: Docker, monkeypatch: pytest.MonkeyPatch, has_early_container: bool
) -> None:
    """Its subnet may change until then, and each change rewrites the firewall."""
    published, sync = asyncio.Event(), docker.driver.network_sync

    async def follow_creation(ident: str, resume_docker: Callable[[], None]) -> None:
        resume_docker()
        await published.wait()

    monkeypatch.setattr(sync, "follow_creation", follow_creation)
    monkeypatch.setattr(sync, "admit", async_returning(NetworkRecord("n1", "10.32.0.0/16", isolated="")))
    sync.of = async_returning(SHARED)
    await docker.network("n1")
    assert not docker.routed.networks
    if has_early_container:
        await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX, **UNPUBLISHED)
        assert docker.routed.networks
    published.set()
    await docker.driver.stop()
    assert docker.routed.networks == {IPv4Network("10.32.0.0/16")}


async def add_overlapping_networks(docker: Docker) -> IPv4Network:
    """The internal network n1 and the routed network n2, as after a partition. Returns their subnet."""
    subnet = IPv4Network("10.41.0.0/24")
    await docker.network("n1", str(subnet), **{"com.docker.network.internal": True})
    internal = msgspec.structs.replace(docker.networks.get("n1"), isolated="internal")
    docker.networks.add(internal)
    docker.networks.add(msgspec.structs.replace(internal, ident="n2", isolated="routed", internal=False))
    await docker.driver.route()
    return subnet


async def test_no_container_starts_on_an_internal_network_that_the_firewall_still_routes(
    docker: Docker, refused: Refused
) -> None:
    docker.driver.network_sync.of = async_returning(SHARED)
    await add_overlapping_networks(docker)
    docker.no_firewall = True
    with refused("firewall"):
        await docker.endpoint("n1", ONE, "10.41.0.1/24")
    assert docker.driver.endpoints() == []
    await docker.network("n3", "10.42.0.0/24", **{"com.docker.network.internal": True})
    await docker.endpoint("n3", TWO, "10.42.0.1/24")
    assert docker.at(TWO), "other internal networks need no firewall"


async def test_an_overlapping_internal_network_ends_egress_only_while_it_has_containers(
    docker: Docker,
) -> None:
    subnet = await add_overlapping_networks(docker)
    assert docker.routed == Routed.of([subnet], [])
    docker.driver.network_sync.of = async_returning(SHARED)
    await docker.endpoint("n1", ONE, "10.41.0.1/24")
    assert docker.routed == Routed.of([subnet], [subnet]), "before the container starts"
    await docker.call("NetworkDriver.DeleteEndpoint", NetworkID="n1", EndpointID=ONE)
    await docker.driver.stop()
    assert docker.routed == Routed.of([subnet], [])


@pytest.mark.parametrize("order", list(permutations(range(3))))
async def test_each_routed_network_of_a_container_can_have_the_default_route(
    docker: Docker, order: tuple[int, ...]
) -> None:
    """Otherwise Docker adds its own bridge, or puts the default route on the internal network."""
    joined = {}
    for number in order:
        await docker.network(
            f"n{number}", f"10.4{number}.0.0/24", **{"com.docker.network.internal": number == 0}
        )
        joined[number] = await docker.endpoint(
            f"n{number}", f"{number}" * 64, f"10.4{number}.0.1/24", BOX, **UNPUBLISHED
        )
    assert [joined[number]["Gateway"] for number in range(3)] == ["", "169.254.53.53", "169.254.53.53"]
    internal, *routed = (IPv4Network(destinations(joined[number])[-1]) for number in range(3))
    assert len(set(routed)) == 2
    assert all(
        IPv4Address("169.254.53.53") in route and route.prefixlen > internal.prefixlen for route in routed
    )


async def test_docker_provides_egress_where_it_publishes_ports(docker: Docker) -> None:
    await docker.network("n1")
    published = {PORTS: [{"Proto": 6, "Port": 80, "HostPort": 8080}]}
    for options in (published, {}):
        joined = await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX, **options)
        assert joined["Gateway"] == ""


async def test_docker_chooses_between_the_host_and_another_gateway(docker: Docker) -> None:
    docker.default_routes.add(BOX)
    await docker.network("n1")
    await docker.network("n2", "10.40.0.0/24")
    joined = await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX, **UNPUBLISHED)
    assert joined["Gateway"] == "169.254.53.53"
    joined = await docker.endpoint("n2", TWO, "10.40.0.1/24", BOX, **UNPUBLISHED)
    assert joined["Gateway"] == "169.254.53.53"


async def test_docker_is_the_gateway_where_the_host_cannot_be(docker: Docker) -> None:
    docker.no_firewall = True
    await docker.network("n1")
    joined = await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX, **UNPUBLISHED)
    assert joined["Gateway"] == ""


@pytest.mark.parametrize(
    ("option", "value", "said"),
    [
        ("com.docker.network.bridge.enable_icc", "false", "tulle.closed=true, and the label tulle.allow"),
        ("com.docker.network.bridge.enable_icc", "true", ""),
        ("com.docker.network.bridge.enable_icc", "1", ""),
        ("com.docker.network.bridge.host_binding_ipv4", "127.0.0.1", "-p 127.0.0.1:80:80"),
        ("com.docker.network.bridge.host_binding_ipv4", "0.0.0.0", ""),
        ("com.docker.network.bridge.name", "br0", ""),
        ("com.docker.network.host_ipv4", "192.0.2.1", "leave it out"),
        ("com.docker.network.driver.mtu", "1500", ""),
        ("com.docker.network.driver.mtu", "1501", "from 576 to"),
    ],
)
async def test_options_of_dockers_networks_have_their_default_or_are_refused(
    docker: Docker, refused: Refused, option: str, value: str, said: str
) -> None:
    with refused(said) if said else nullcontext():
        await docker.network("n1", **{GENERIC: {option: value}})


async def test_options_for_mtu_and_multicast(docker: Docker) -> None:
    await docker.network("n1", **{GENERIC: {"tulle.mtu": "1200", "tulle.multicast": "false"}})
    joined = await docker.endpoint("n1", ONE, "10.32.0.1/16", BOX)
    assert docker.veths.mtus[veth_of(ONE)] == 1200
    assert "224.0.0.0/4" not in destinations(joined)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"tulle.colour": "blue"}, "no network option 'tulle.colour'"),
        ({"tulle.mut": "1200"}, "did you mean tulle.mtu"),
        ({"Tulle.IPv6": "false"}, "did you mean tulle.ipv6"),
        ({"tulle.ipv6": "maybe"}, "true or false"),
        ({"tulle.ipv6": "false"}, "only for isolated networks"),
        ({"tulle.mtu": "1377"}, "from 576 to 1376"),
        ({"tulle.mtu": "wide"}, "number of bytes"),
        ({"tulle.multicast": "maybe"}, "true or false"),
    ],
)
async def test_unknown_options_are_refused(
    docker: Docker, refused: Refused, options: dict[str, str], said: str
) -> None:
    with refused(said):
        await docker.network("n1", **{GENERIC: options})
    assert docker.networks.all() == []


async def test_networks_survive_the_daemon(docker: Docker) -> None:
    await docker.network("n1", "10.40.0.0/24", gateway="10.40.0.1", **{GENERIC: {"tulle.mtu": "1000"}})
    before = docker.networks.get("n1")
    docker.begin()
    assert docker.networks.get("n1") == before
    await docker.call("NetworkDriver.DeleteNetwork", NetworkID="n1")
    docker.begin()
    assert docker.networks.all() == []


async def test_networks_whose_subnets_overlap(docker: Docker, refused: Refused) -> None:
    await docker.network("n1", "10.40.0.0/16")
    with refused(r"10.40.1.0/24 overlaps 10.40.0.0/16.*choose another --subnet"):
        await docker.network("n2", "10.40.1.0/24")
    await docker.network("default")
    await docker.network("the same by another name")
    await docker.network("n3", "10.32.9.0/24")
    assert len(docker.networks.all()) == 4


async def test_an_unknown_network_is_an_error_with_advice(docker: Docker, refused: Refused) -> None:
    with refused("remove the network and create it again"):
        await docker.endpoint("n9", ONE, "10.32.0.1/16")
    with refused("is gone; start the container again"):
        await docker.network("n1")
        await docker.call("NetworkDriver.Join", NetworkID="n1", EndpointID=ONE, SandboxKey=BOX)


@pytest.mark.parametrize("ident", ["", "short", "../../etc/passwd", "A" * 64, "a" * 65])
async def test_an_id_that_cannot_name_an_interface_is_refused(
    docker: Docker, refused: Refused, ident: str
) -> None:
    await docker.network("n1")
    with refused("not an endpoint id"):
        await docker.endpoint("n1", ident, "10.32.0.1/16")


def plain(pool: str) -> list[dict[str, str]]:
    return [{"AddressSpace": "LocalDefault", "Pool": pool, "Gateway": pool.replace("0/", "1/")}]


async def test_addresses_that_docker_allocates_are_claimed(docker: Docker, refused: Refused) -> None:
    await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", IPv4Data=plain("10.40.0.0/24"))
    await docker.endpoint("n1", ONE, "10.40.0.2/24")
    assert docker.daemon.addresses == {"10.40.0.2"}
    docker.daemon.elsewhere.add(IPv4Address("10.40.0.3"))
    with refused(r"10.40.0.3 is in use.*--ipam-driver tulle"):
        await docker.endpoint("n1", TWO, "10.40.0.3/24")
    await docker.call("NetworkDriver.DeleteEndpoint", NetworkID="n1", EndpointID=ONE)
    assert docker.daemon.addresses == set()


async def test_a_failed_endpoint_holds_no_address(docker: Docker, refused: Refused) -> None:
    await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", IPv4Data=plain("10.40.0.0/24"))
    docker.veths.refusal = UserError("there is no bridge", 503)
    with refused("no bridge"):
        await docker.endpoint("n1", ONE, "10.40.0.2/24")
    assert docker.daemon.addresses == set()


async def test_addresses_outside_the_range_are_left_to_a_swarm(docker: Docker, refused: Refused) -> None:
    data = plain("10.0.1.0/24")
    with refused("--ipam-driver tulle"):
        await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", IPv4Data=data)
    docker.begin("global")
    await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", IPv4Data=data)
    await docker.endpoint("n1", ONE, "10.0.1.5/24", BOX)
    assert docker.at(ONE).container.reference == BOX
    assert docker.daemon.addresses == set()
