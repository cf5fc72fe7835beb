"""What Docker forgot goes, but only when it looks unused twice; and networks are known again from Docker."""

from ipaddress import IPv4Address
from unittest.mock import AsyncMock

import msgspec
import pytest

from testlib.stand_ins import async_returning
from tulle.core.dns.schema import DnsService
from tulle.errors import UserError
from tulle.runtimes.docker.plugin.leftovers import Leftovers
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

from .conftest import Docker

ONE, TWO = "a1" * 32, "b2" * 32
BOX = "/var/run/docker/netns/0123456789ab"


@pytest.fixture
def upkeep(docker: Docker) -> Leftovers:
    return Leftovers(docker.driver, async_returning(False))


async def test_addresses_and_endpoints_in_use_stay(docker: Docker, upkeep: Leftovers) -> None:
    pool = await docker.network("n1")
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    await docker.endpoint("n1", ONE, address, BOX)
    docker.veths.taken.add(veth_of(ONE))
    for _ in range(3):
        await upkeep.remove()
    assert docker.at(ONE)
    assert docker.daemon.addresses == {"10.32.0.1"}


async def test_addresses_of_containers_are_claimed_again_after_the_state_was_lost(
    docker: Docker, upkeep: Leftovers
) -> None:
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=await docker.network("n1")))["Address"]
    await docker.endpoint("n1", ONE, address, BOX)
    docker.veths.taken.add(veth_of(ONE))
    docker.daemon.holders.clear()
    await upkeep.take_over()
    for _ in range(3):
        await upkeep.remove()
        assert docker.daemon.addresses == {"10.32.0.1"}


async def test_unused_addresses_and_endpoints_are_removed_at_the_second_check(
    docker: Docker, upkeep: Leftovers
) -> None:
    docker.daemon.dns = DnsService("tulle.internal.", IPv4Address("169.254.53.53"), 53)
    pool = await docker.network("n1")
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=pool))["Address"]
    await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    await docker.endpoint("n1", ONE, address, BOX)
    await upkeep.remove()
    assert docker.daemon.addresses == {"10.32.0.1", "10.32.0.2"}
    assert len(docker.daemon.names_removed) == 2
    await upkeep.remove()
    await docker.driver.stop()
    assert docker.driver.endpoints() == []
    assert docker.daemon.addresses == set()


async def test_an_endpoint_stays_for_as_long_as_docker_is_starting_a_container(docker: Docker) -> None:
    is_busy = AsyncMock(return_value=True)
    leftovers = Leftovers(docker.driver, is_busy)
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=await docker.network("n1")))["Address"]
    await docker.endpoint("n1", ONE, address, BOX)
    for _ in range(5):
        await leftovers.remove()
    assert docker.at(ONE)
    assert docker.daemon.addresses == {"10.32.0.1"}
    is_busy.return_value = False
    await leftovers.remove()
    assert docker.driver.endpoints() == []


async def test_an_endpoint_started_between_two_checks_stays(docker: Docker, upkeep: Leftovers) -> None:
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=await docker.network("n1")))["Address"]
    await upkeep.remove()
    await docker.endpoint("n1", ONE, address, BOX)
    await upkeep.remove()
    docker.veths.taken.add(veth_of(ONE))
    await upkeep.remove()
    assert docker.at(ONE)
    assert docker.daemon.addresses == {"10.32.0.1"}


async def test_a_reallocated_address_gets_two_checks_of_its_own(docker: Docker, upkeep: Leftovers) -> None:
    pool = await docker.network("n1")
    await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    await upkeep.remove()
    await docker.call("IpamDriver.ReleaseAddress", PoolID=pool, Address="10.32.0.1")
    await docker.call("IpamDriver.RequestAddress", PoolID=pool)
    await upkeep.remove()
    assert docker.daemon.addresses == {"10.32.0.1"}


async def test_a_forgotten_endpoint_does_not_take_the_address_of_its_successor(
    docker: Docker, upkeep: Leftovers
) -> None:
    """With Docker's own IPAM driver, the endpoint claims the address."""
    data = [{"AddressSpace": "LocalDefault", "Pool": "10.40.0.0/24", "Gateway": "10.40.0.1/24"}]
    await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", Options={}, IPv4Data=data)
    await docker.endpoint("n1", ONE, "10.40.0.2/24")
    docker.daemon.holders.clear()
    await docker.endpoint("n1", TWO, "10.40.0.2/24", BOX)
    docker.veths.taken.add(veth_of(TWO))
    for _ in range(2):
        await upkeep.remove()
    assert docker.driver.endpoints() == [docker.at(TWO)]
    assert docker.daemon.addresses == {"10.40.0.2"}


@pytest.mark.parametrize("freed_before_join", [False, True])
async def test_a_container_that_starts_across_a_restart_keeps_its_address(
    docker: Docker, freed_before_join: bool
) -> None:
    """Docker's own IPAM driver chose the address, so Docker does not list it as a fixed address."""
    data = [{"AddressSpace": "LocalDefault", "Pool": "10.40.0.0/24", "Gateway": "10.40.0.1/24"}]
    await docker.call("NetworkDriver.CreateNetwork", NetworkID="n1", Options={}, IPv4Data=data)
    await docker.endpoint("n1", ONE, "10.40.0.2/24")
    docker.begin()
    await Leftovers(docker.driver, async_returning(False)).take_over()
    if freed_before_join:
        docker.ipam.free_idle(docker.ipam.idle)
    await docker.call("NetworkDriver.Join", NetworkID="n1", EndpointID=ONE, SandboxKey=BOX)
    docker.ipam.free_idle(docker.ipam.idle)
    assert docker.daemon.addresses == {"10.40.0.2"}


async def test_reserved_addresses_of_a_network_stay(docker: Docker, upkeep: Leftovers) -> None:
    await docker.network("n1", "10.40.0.0/24", gateway="10.40.0.1")
    for _ in range(3):
        await upkeep.remove()
    assert docker.daemon.addresses == {"10.40.0.1"}


def listed(**more: object) -> ListedNetwork:
    body = {
        "Id": "n1",
        "Name": "blue",
        "Driver": "tulle",
        "Internal": True,
        "IPAM": {
            "Driver": "tulle",
            "Config": [
                {"Subnet": "10.40.0.0/24", "Gateway": "10.40.0.1", "AuxiliaryAddresses": {"a": "10.40.0.2"}}
            ],
        },
        "Options": {"tulle.mtu": "1200"},
        **more,
    }
    return msgspec.json.decode(msgspec.json.encode(body), type=ListedNetwork)


def test_a_network_is_rebuilt_from_dockers_list() -> None:
    network = listed().as_network("tulle", 1376, True)
    assert (network.ident, str(network.subnet), network.gateway) == ("n1", "10.40.0.0/24", "10.40.0.1")
    assert (network.internal, network.mtu, network.multicast, network.own_ipam) == (True, 1200, True, True)
    assert network.reserved == ("10.40.0.2",)
    assert (
        not listed(IPAM={"Driver": "default", "Config": [{"Subnet": "10.40.0.0/24"}]})
        .as_network("tulle", 1376, False)
        .multicast
    )


@pytest.mark.parametrize("config", [None, [], [{"Subnet": "fd00::/64"}], [{"Subnet": "x"}, {"Subnet": "y"}]])
def test_a_network_that_cannot_be_ours_is_refused(config: object) -> None:
    with pytest.raises(UserError):
        listed(IPAM={"Driver": "tulle", "Config": config}).as_network("tulle", 1376, True)


async def test_a_forgotten_endpoint_does_not_keep_a_removed_network_in_use(docker: Docker) -> None:
    address = (await docker.call("IpamDriver.RequestAddress", PoolID=await docker.network("n1")))["Address"]
    await docker.endpoint("n1", ONE, address, BOX)
    await docker.call("NetworkDriver.DeleteNetwork", NetworkID="n1")
    assert docker.driver.endpoints() == []
