"""The DNS probes of an idle host do not grow with its unprivileged containers."""

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

from testlib.stand_ins import async_returning
from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, Runtime
from tulle.host.dns.container_probes import SAMPLE, ContainerProbes
from tulle.host.dns.redirect_setup import State
from tulle.networks.endpoints import DOCKER_NETWORK, Container, Endpoints

NAMES = {f"web{number}" for number in range(4 * SAMPLE)}


class FullHost:
    def __init__(self) -> None:
        self.inventory = Inventory(Endpoints())
        for name in NAMES:
            self.describe(name, interfaces=(Interface(veth=name),), has_default_capabilities=True)
        endpoints = [
            SimpleNamespace(veth=name, engine=DOCKER_NETWORK, container=Container("", name, name))
            for name in NAMES
        ]
        redirects = SimpleNamespace(endpoints=lambda: endpoints, restore=async_returning(State.ACTIVE))
        self._probes = ContainerProbes(redirects, [], str, None, self.inventory.is_unprivileged)

    def describe(self, name: str, **fields: Any) -> None:
        self.inventory.put(ContainerInfo(id=name, runtime=Runtime.DOCKER, **fields))

    async def probed(self, blocked: Collection[str] = ()) -> set[str]:
        """In one complete round."""
        outcomes = AsyncMock(
            side_effect=lambda targets: [target[0].veth not in blocked for target in targets]
        )
        with patch.multiple(self._probes, _outcomes=outcomes, _all_due=0):
            await self._probes._probe_due()
        return {target[0].veth for call in outcomes.await_args_list for target in call.args[0]}


async def test_containers_take_turns_after_their_first_probe() -> None:
    host = FullHost()
    assert await host.probed() == NAMES
    rounds = [await host.probed() for _ in range(4)]
    assert list(map(len, rounds)) == [SAMPLE] * 4
    assert set().union(*rounds) == NAMES


async def test_a_namespace_with_a_privileged_container_is_in_every_round() -> None:
    host = FullHost()
    host.describe("web1", interfaces=(Interface(veth="web1"),))
    host.describe("vpn", network_of="web2")
    host.inventory.remove("web3")
    for _ in range(4):
        assert await host.probed() >= {"web1", "web2", "web3"}


async def test_a_firewall_of_the_host_is_noticed_for_all_in_one_round() -> None:
    host = FullHost()
    await host.probed()
    assert await host.probed(blocked=NAMES) == NAMES
    assert await host.probed() == NAMES
