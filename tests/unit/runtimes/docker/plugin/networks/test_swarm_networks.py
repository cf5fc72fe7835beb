"""All nodes of a swarm isolate the same networks, and old ones stay as they are."""

import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import SHARED
from tulle.runtimes.docker.client import DockerClient, EngineUnreachable
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, make_network
from tulle.runtimes.docker.plugin.networks.swarm_networks import SwarmNetworks
from tulle.runtimes.docker.plugin.protocol.plugin_messages import (
    GENERIC,
    IpamData,
    NetworkAllocation,
    NetworkCreation,
)

NOW = Instant(1000.0, 1_700_000_000.0)


class Manager(DockerClient):
    """Describes one network; one that is not allocated yet has no driver."""

    described: dict[str, str] | None = None

    async def request(self, method: str, path: str, **_: Any) -> bytes:
        if self.described is None:
            raise EngineUnreachable("", "it is starting")
        return json.dumps({"Id": "n1", **self.described}).encode()


@pytest.fixture
def swarm() -> SwarmNetworks:
    channel = NetworkChannel(PeerName(1))
    networks = SimpleNamespace(
        channel=channel,
        create=lambda network: channel.create(network, NOW),
        remove=lambda network: channel.remove(network, NOW),
    )
    return SwarmNetworks(Manager(), cast(Any, networks))


async def allocated(swarm: SwarmNetworks, options: dict[str, str], **described: str) -> dict[str, str]:
    cast(Manager, swarm._engine).described = described or None
    return (await swarm.allocate(NetworkAllocation("n1", options)))["Options"]


async def test_nodes_get_the_options_and_the_name_of_a_new_network(swarm: SwarmNetworks) -> None:
    options = await allocated(swarm, {"tulle.mtu": "1200"}, Name="shop", Driver="")
    assert options == {"tulle.mtu": "1200", "tulle.swarm": "shop"}
    assert await allocated(swarm, options) == options, "a new leader asks again"
    request = NetworkCreation(
        "n1", {GENERIC: options}, [IpamData("LocalDefault", "10.0.1.0/24", "10.0.1.1/24")]
    )
    record = await swarm.admit(make_network(request, 1376))
    assert record.mtu == 1200
    network = await swarm.of(record)
    assert network is not None
    assert (network.name, network.subnet) == ("shop", "10.0.1.0/24")
    await swarm.removed(record)
    assert not swarm.networks.channel.live
    assert await swarm.of(record) == network, "another node may have removed it just before"


@pytest.mark.parametrize("described", [{"Name": "shop", "Driver": "tulle:latest"}, {}])
async def test_a_network_of_an_earlier_version_stays_shared(
    swarm: SwarmNetworks, described: dict[str, str]
) -> None:
    assert await allocated(swarm, {"tulle.mtu": "1200"}, **described) == {}
    record = await swarm.admit(NetworkRecord("n1", "10.0.1.0/24", own_ipam=False, isolated=""))
    assert await swarm.of(record) == SHARED
    assert not swarm.networks.channel.live


@pytest.mark.gate
async def test_a_network_that_may_be_new_is_refused_after_an_engine_error(swarm: SwarmNetworks) -> None:
    swarm.has_engine_started = True
    with pytest.raises(UserError, match="cannot be used yet"):
        await allocated(swarm, {})
    assert "n1 cannot be used yet" in str(failures.problems())
    assert await allocated(swarm, {}, Name="shop") == {"tulle.swarm": "shop"}
    assert failures.problems() == []
