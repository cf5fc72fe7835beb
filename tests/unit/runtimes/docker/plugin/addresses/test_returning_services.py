"""An engine that says which container asks, as Docker 29 does, gets each service's address back."""

from ipaddress import IPv4Interface
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest
from core.node.runner_rig import Rig

from tulle.core.containers.inventory import ContainerInfo, Inventory, Runtime
from tulle.core.networks.addresses import NetworkAddresses
from tulle.core.node.rpc import Rpc
from tulle.core.node.runner import now
from tulle.host.state.store import Record
from tulle.networks.channel import NetworkChannel
from tulle.networks.endpoints import Endpoints
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.addresses.former_addresses import KIND, FormerAddresses, Holder
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.addresses.requester import Requester
from tulle.runtimes.docker.plugin.protocol.plugin_messages import ENDPOINT_NAME, AddressRequest
from tulle.runtimes.docker.plugin.protocol.pools import Pool

SHOP = Network(name="shop", subnet="172.20.0.0/24", engine="the creator")
SERVICES = "web", "admin", "mail"


@pytest.mark.parametrize("host", [SHOP.engine, "another host"])
async def test_services_keep_their_addresses_after_a_power_loss(host: str) -> None:
    """Docker has released nothing, and its API is silent while it starts them in another order."""
    rig, endpoints = Rig(), Endpoints()
    hosts, inventory = rig.member.node.hosts, Inventory(endpoints)
    channel = NetworkChannel(hosts.me)
    channel.create(SHOP, now())
    addresses = NetworkAddresses(rig.addresses, lambda: channel, hosts, Rpc(rig.runner))
    networks = SimpleNamespace(addresses=addresses, own_name=host, behind_copy=channel.live.get)
    veths = SimpleNamespace(endpoints=endpoints)
    containers = SimpleNamespace(addresses=rig.addresses, names=rig.names, networks=networks, veths=veths)
    engine = Mock(DockerClient)
    engine.startable_containers.side_effect = TimeoutError

    async def boot(names: list[str], holders: list[Holder]) -> dict[str, str]:
        records = [Record(KIND, holder.key, msgspec.json.encode(holder)) for holder in holders]
        former = FormerAddresses(
            inventory, endpoints, records, [].append, lambda: [SHOP], addresses.reservations
        )
        requester = Requester(engine, inventory, endpoints, lambda: False)
        whole = rig.addresses.allocator.config.allocation_range
        ipam = Ipam(cast(Any, containers), whole, None, former, requester)
        ipam.set_idle(used=())
        pool = Pool(SHOP.range, SHOP.range, SHOP.id).ident
        requests = {name: AddressRequest(pool_id=pool, options={ENDPOINT_NAME: name}) for name in names}
        return {name: (await ipam.request_address(request))["Address"] for name, request in requests.items()}

    before, holders = await boot(list(SERVICES), []), []
    for name, address in before.items():
        inventory.put(ContainerInfo(id=name, name=name, runtime=Runtime.DOCKER, has_restart_policy=True))
        holders.append(
            Holder(address=int(IPv4Interface(address)), network_id=SHOP.id, container_id=name, name=name)
        )
    assert await boot(list(reversed(SERVICES)), holders) == before
    await rig.runner.close()
