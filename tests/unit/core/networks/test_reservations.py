"""No container gets an address that another replica has had, while its network has another."""

from collections.abc import AsyncIterator
from ipaddress import IPv4Address, IPv4Interface
from itertools import count

import pytest

from core.node.runner_rig import Rig
from tulle.core.networks.addresses import NetworkAddresses
from tulle.core.node.rpc import Rpc
from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import Network, with_subnet

SHOP = Network(name="shop", subnet="172.20.0.0/26")
SHOP = with_subnet(SHOP, SHOP.range)
WINDOW = 30
"""The usable addresses in the upper half of its subnet."""


class Host:
    """It is alone in its cluster."""

    def __init__(self, is_creator: bool) -> None:
        self.rig, self.is_creator, self._idents = Rig(), is_creator, map(str, count())
        hosts = self.rig.member.node.hosts
        self.channel = NetworkChannel(hosts.me)
        self.channel.create(SHOP, now())
        self.addresses = NetworkAddresses(
            self.rig.addresses, lambda: self.channel, hosts, Rpc(self.rig.runner)
        )

    async def start(self, replica: str, network: Network = SHOP) -> IPv4Address:
        address = (await self.addresses.allocate(network, next(self._idents), self.is_creator)).ip
        self.addresses.reservations.record(network, int(address), replica)
        return address

    async def run(self, replica: str, network: Network = SHOP) -> IPv4Address:
        """Start a container, and let it exit."""
        address = await self.start(replica, network)
        self.rig.addresses.release(self.rig.addresses.holder(address) or "", None)
        return address

    async def returns(self, address: IPv4Address) -> bool:
        wanted = IPv4Interface((address, SHOP.range.prefixlen))
        return await self.addresses.allocate_again(SHOP, next(self._idents), wanted, self.is_creator)


@pytest.fixture(params=[True, False], ids=["creator", "other"])
async def host(request: pytest.FixtureRequest) -> AsyncIterator[Host]:
    made = Host(request.param)
    yield made
    await made.rig.runner.close()


@pytest.mark.parametrize("replica", ["crashing", ""], ids=["crash loop", "one-off"])
async def test_a_stopped_service_keeps_its_address_beside_many_starts(host: Host, replica: str) -> None:
    stopped = await host.run("db")
    assert stopped not in [await host.run(replica) for _ in range(80)]
    assert await host.returns(stopped)


@pytest.mark.slow
async def test_a_crash_loop_that_wraps_around_a_24_spares_a_stopped_service(host: Host) -> None:
    blog = Network(name="blog", subnet="172.21.0.0/24")
    blog = host.channel.create(with_subnet(blog, blog.range), now())
    stopped = await host.run("db", blog)
    assert stopped not in [await host.run("crashing", blog) for _ in range(300)]


async def test_a_superseded_address_is_reused_only_if_nothing_else_is_free(host: Host) -> None:
    addresses = [await host.run(f"service-{number % 10}") for number in range(WINDOW)]
    assert len(set(addresses)) == WINDOW


async def test_the_oldest_reservation_is_reused_instead_of_failing(host: Host) -> None:
    addresses = [await host.run(f"service-{number}") for number in range(64)]
    capacity = len(set(addresses))
    assert capacity >= WINDOW
    assert addresses[capacity : capacity + 2] == addresses[:2]


async def test_the_creator_fills_the_subnet_from_the_bottom_as_docker_does() -> None:
    host = Host(is_creator=True)
    addresses = [await host.start(f"service-{number}") for number in range(61)]
    assert addresses[:20] == list(SHOP.range)[2:22]
    assert sorted(addresses) == list(SHOP.range)[2:63]
    with pytest.raises(UserError, match="no address is free"):
        await host.start("too many")
    await host.rig.runner.close()


async def test_the_reservations_of_another_network_fail_no_start(host: Host) -> None:
    """Their stand-ins may cover this network's window."""
    await host.rig.addresses.prime()
    allocator = host.rig.addresses.allocator
    for stand_in in host.addresses._window(SHOP).ring:
        allocator.owned.reserve(int(stand_in), is_firm=True)
    assert len({await host.start(f"service-{number}") for number in range(WINDOW)}) == WINDOW
