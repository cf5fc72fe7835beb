"""Docker's IPAM driver: pools by their ids, addresses that are held until Docker gives them back."""

import asyncio
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from tulle.core.dns.schema import DnsService, NameRequest
from tulle.errors import UserError
from tulle.networks.ipv6 import interface_with_prefix
from tulle.runtimes.docker.plugin.addresses import ipam_driver as ipam
from tulle.runtimes.docker.plugin.addresses import ipv6_addresses
from tulle.runtimes.docker.plugin.addresses.ipam_driver import CHOSEN
from tulle.runtimes.docker.plugin.protocol.plugin_messages import PoolRequest
from tulle.runtimes.docker.plugin.protocol.pools import Pool, choose_pool, parse_pool

from ..conftest import DEFAULT, RESOLVER, WHOLE, Docker, Refused


@pytest.mark.parametrize(
    ("subnet", "part"), [("10.32.0.0/16", "10.32.0.0/16"), ("10.40.0.0/16", "10.40.128.0/17")]
)
def test_a_pool_is_known_by_its_id_alone(subnet: str, part: str) -> None:
    pool = Pool(IPv4Network(subnet), IPv4Network(part))
    assert parse_pool(pool.ident) == pool


@pytest.mark.parametrize("ident", ["", "10.32.0.0/16 10.32.0.0/17 x", "10.32.0.1/16", "::/8", "x y"])
def test_an_id_that_is_no_pool_is_refused(ident: str) -> None:
    with pytest.raises(UserError):
        parse_pool(ident)


def test_the_requested_pool_is_found() -> None:
    assert choose_pool(PoolRequest(), DEFAULT, WHOLE).subnet == DEFAULT
    chosen = choose_pool(PoolRequest(pool="10.40.0.0/16", sub_pool="10.40.1.0/24"), DEFAULT, WHOLE)
    assert chosen == Pool(IPv4Network("10.40.0.0/16"), IPv4Network("10.40.1.0/24"))


@pytest.mark.parametrize(
    ("request_", "said"),
    [
        (PoolRequest(pool="192.168.0.0/24"), "not inside 10.32.0.0/12"),
        (PoolRequest(pool="10.40.0.1/24"), "not an IPv4 subnet"),
        (PoolRequest(pool="10.40.0.0/24", sub_pool="10.40.1.0/25"), "--ip-range 10.40.1.0/25 is not inside"),
        (PoolRequest(pool="fd00::/64"), "not an IPv4 subnet"),
    ],
)
def test_an_invalid_pool_is_refused(request_: PoolRequest, said: str) -> None:
    with pytest.raises(UserError, match=said):
        choose_pool(request_, DEFAULT, WHOLE)


def test_without_a_range_there_are_no_pools() -> None:
    with pytest.raises(UserError, match="turned off"):
        choose_pool(PoolRequest(), None, None)


async def test_addresses_come_from_the_pool_and_go_back(docker: Docker) -> None:
    pool = await docker.network("n1", "10.40.0.0/24")
    first = await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    second = await docker.call("IpamDriver.RequestAddress", PoolID=pool, Address="10.40.0.9")
    assert (first["Address"], second["Address"]) == ("10.40.0.1/24", "10.40.0.9/24")
    docker.begin()
    for address in ("10.40.0.1", "10.40.0.9", "10.40.0.77"):
        await docker.call("IpamDriver.ReleaseAddress", PoolID=pool, Address=address)
    assert docker.daemon.addresses == set()


async def test_a_range_within_the_subnet_does_not_change_the_prefix(docker: Docker) -> None:
    pool = (await docker.call("IpamDriver.RequestPool", Pool="10.40.0.0/16", SubPool="10.40.7.0/24"))[
        "PoolID"
    ]
    answer = await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    assert answer["Address"] == "10.40.7.1/16"


async def test_an_address_in_use_or_outside_is_refused(docker: Docker, refused: Refused) -> None:
    pool = await docker.network("n1", "10.40.0.0/24")
    docker.daemon.elsewhere.add(IPv4Address("10.40.0.5"))
    with refused("10.40.0.5 is in use"):
        await docker.call("IpamDriver.RequestAddress", PoolID=pool, Address="10.40.0.5")
    with refused("10.41.0.5 is not inside 10.40.0.0/24"):
        await docker.call("IpamDriver.RequestAddress", PoolID=pool, Address="10.41.0.5")
    with refused("not an IPv4 address"):
        await docker.call("IpamDriver.RequestAddress", PoolID=pool, Address="fd00::5")


async def test_a_gateway_is_kept_from_containers_until_its_network_goes(docker: Docker) -> None:
    pool = await docker.network("n1", "10.40.0.0/24", gateway="10.40.0.1")
    answer = await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    assert answer["Address"] == "10.40.0.2/24"
    assert docker.networks.reserved() == {IPv4Address("10.40.0.1")}
    await docker.call("NetworkDriver.DeleteNetwork", NetworkID="n1")
    assert docker.daemon.addresses == {"10.40.0.2"}


async def test_a_gateway_that_another_host_already_is_serves_as_well(docker: Docker) -> None:
    docker.daemon.elsewhere.add(IPv4Address("10.40.0.1"))
    await docker.network("n1", "10.40.0.0/24", gateway="10.40.0.1")
    joined = await docker.endpoint("n1", "a" * 64, "10.40.0.2/24", "/run/docker/netns/x")
    assert joined["Gateway"] == "10.40.0.1"


async def test_docker_does_not_wait_for_ever(docker: Docker, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(*_: object) -> IPv4Interface:
        return await asyncio.Future()

    monkeypatch.setattr(docker.daemon, "allocate", never)
    monkeypatch.setattr(ipam, "TIMEOUT", 0.01)
    with pytest.raises(UserError, match="no address could be had in time"):
        await docker.call("IpamDriver.RequestAddress", PoolID="10.32.0.0/16")


async def test_names_go_with_the_address(docker: Docker) -> None:
    docker.daemon.dns = DnsService("tulle.internal.", IPv4Address("169.254.53.53"), 53)
    await docker.call("IpamDriver.RequestAddress", PoolID="10.32.0.0/16")
    ident = next(iter(docker.daemon.holders))
    await docker.call("IpamDriver.ReleaseAddress", PoolID="10.32.0.0/16", Address="10.32.0.1")
    assert [request.container for request in docker.daemon.names_removed] == [ident]


async def test_names_of_containers_that_exited_without_the_daemon_are_removed(docker: Docker) -> None:
    docker.daemon.dns = DnsService("tulle.internal.", RESOLVER, 53)
    docker.daemon.holders = {f"{CHOSEN}{one}": [IPv4Interface(f"10.32.0.{one}/12")] for one in (1, 2)}
    docker.ipam.set_idle({IPv4Address("10.32.0.1")})
    assert docker.daemon.names_removed == [NameRequest(f"{CHOSEN}2", None)]


async def test_docker_cannot_release_addresses_that_the_user_holds(docker: Docker) -> None:
    docker.daemon.holders["netns:web"] = [IPv4Interface("10.32.0.1/16")]
    await docker.call("IpamDriver.ReleaseAddress", PoolID="10.32.0.0/16", Address="10.32.0.1")
    assert docker.daemon.addresses == {"10.32.0.1"}


async def six(docker: Docker, subnet: str) -> tuple[str, str]:
    """The pools of a network with IPv6, as Docker requests them."""
    four = await docker.call("IpamDriver.RequestPool", Pool=subnet)
    answer = await docker.call("IpamDriver.RequestPool", V6=True)
    return four["PoolID"], answer["PoolID"]


async def test_the_ipv6_address_follows_from_the_ipv4_address(docker: Docker, refused: Refused) -> None:
    pool, pool_6 = await six(docker, "10.40.0.0/24")
    gateway = {"RequestAddressType": "com.docker.network.gateway"}
    answer = await docker.call("IpamDriver.RequestAddress", PoolID=pool_6, Options=gateway)
    assert answer["Address"] == "fd74:756c:6c65::a28:0/120"
    for number in (1, 2):
        first = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
        answer = await docker.call("IpamDriver.RequestAddress", PoolID=pool_6)
        assert answer["Address"] == f"fd74:756c:6c65::a28:{number}/120"
        docker.ipam.ipv6.end_start(IPv4Interface(first).ip)  # as Docker creates the endpoint
    await docker.call("IpamDriver.ReleaseAddress", PoolID=pool_6, Address="fd74:756c:6c65::a28:1")
    assert docker.daemon.addresses == {"10.40.0.1", "10.40.0.2"}
    with refused("leave the --subnet fd00:1::/64 out"):
        await docker.call("IpamDriver.RequestPool", V6=True, Pool="fd00:1::/64")
    for wrong in ("fd00::x/64", "10.40.0.0/24"):
        with refused("not an IPv6 subnet"):
            await docker.call("IpamDriver.RequestPool", V6=True, Pool=wrong)


async def test_concurrent_creations_get_their_own_ipv6_pools(
    docker: Docker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ipv6_addresses, "AMBIGUITY_TIMEOUT", 3600)

    async def create(subnet: str, pause: float) -> str:
        await docker.call("IpamDriver.RequestPool", Pool=subnet)
        await asyncio.sleep(pause)
        response = await docker.call("IpamDriver.RequestPool", V6=True)
        data = [{"AddressSpace": "TulleLocal", "Pool": subnet}]
        await docker.call("NetworkDriver.CreateNetwork", NetworkID=subnet, IPv4Data=data)
        return str(response["Pool"])

    failed = await docker.call("IpamDriver.RequestPool", Pool="10.42.0.0/24")
    await docker.call("IpamDriver.ReleasePool", PoolID=failed["PoolID"])
    pools = await asyncio.gather(create("10.40.0.0/24", 0.01), create("10.41.0.0/24", 0))
    assert list(pools) == ["fd74:756c:6c65::a28:0/120", "fd74:756c:6c65::a29:0/120"]


async def test_two_networks_with_one_pool_do_not_mix_up_their_addresses(docker: Docker) -> None:
    """Docker starts containers of different networks at the same time."""
    pool, pool_6 = await six(docker, "10.40.0.0/24")
    first = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    second = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    asked = asyncio.create_task(docker.call("IpamDriver.RequestAddress", PoolID=pool_6))
    await asyncio.sleep(0)
    assert not asked.done()
    docker.ipam.ipv6.end_start(IPv4Interface(second).ip)  # on a network without IPv6
    assert (await asked)["Address"] == str(interface_with_prefix(IPv4Interface(first)))


async def test_an_ipv6_address_alone_is_refused(
    docker: Docker, refused: Refused, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ipv6_addresses, "PAUSE", 0)
    _, pool_6 = await six(docker, "10.40.0.0/24")
    with refused("start it again"):
        await docker.call("IpamDriver.RequestAddress", PoolID=pool_6)


@pytest.mark.parametrize("gateway", ["10.32.1.0", None], ids=["chosen", "the address of the subnet"])
async def test_the_gateway_of_a_removed_network_stays_with_a_container_that_has_it(
    docker: Docker, gateway: str | None
) -> None:
    pool = await docker.network("all")
    docker.daemon.elsewhere |= {IPv4Address("10.32.0.0") + number for number in range(256)}
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    await docker.endpoint("all", "a" * 64, address, "/run/docker/netns/a")
    docker.veths.taken.add(docker.at("a" * 64).veth)
    part = await docker.network("part", "10.32.0.0/23" if gateway else "10.32.1.0/24", gateway)
    await docker.call("NetworkDriver.DeleteNetwork", NetworkID="part")
    await docker.call("IpamDriver.ReleaseAddress", PoolID=part, Address="10.32.1.0")
    assert (docker.daemon.addresses, docker.daemon.names_removed) == ({"10.32.1.0"}, [])


async def test_an_interface_outside_of_containers_keeps_no_address(docker: Docker) -> None:
    """Its container has exited while no daemon ran."""
    pool = await docker.network("all")
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    await docker.endpoint("all", "a" * 64, address, "/run/docker/netns/a")
    await docker.call("IpamDriver.ReleaseAddress", PoolID=pool, Address=address)
    assert docker.daemon.addresses == set()
