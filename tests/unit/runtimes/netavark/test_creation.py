"""Podman creates a network while another host creates one with that name."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.core.networks.creation_lock import CreationLock
from tulle.errors import UserError
from tulle.networks.network import Network
from tulle.runtimes.netavark.protocol import Netavark


class Host:
    def __init__(self) -> None:
        self.networks: dict[str, Network] = {}
        self.lock, self.create_everywhere = Mock(CreationLock), AsyncMock()
        networks = SimpleNamespace(creation_lock=self.lock, channel=SimpleNamespace(find=self.networks.get))
        self._netavark = Netavark(SimpleNamespace(networks=networks), "tulle", self.create_everywhere)

    def receive_network(self, _: object) -> None:
        self.networks["shop"] = Network(name="shop", subnet="172.22.0.0/16")

    async def create(self, **options: object) -> str:
        """Returns the error."""
        _, printed = await self._netavark.call(["create"], json.dumps({"name": "shop", **options}).encode())
        assert self.lock.release.call_args_list == self.lock.request.call_args_list
        return json.loads(printed).get("error", "")


async def test_creation_waits_for_the_network_of_the_host_that_has_the_lock() -> None:
    host = Host()
    host.lock.request.side_effect = host.receive_network
    assert await host.create() == ""
    host.create_everywhere.assert_not_called()


@pytest.mark.parametrize("internal", [False, True])
async def test_a_network_that_arrives_during_the_creation_is_compared(internal: bool) -> None:
    def lose_the_race(request: object) -> None:
        host.receive_network(request)
        raise UserError("there is a network shop already", 409)

    host = Host()
    host.create_everywhere.side_effect = lose_the_race
    error = await host.create(internal=internal)
    assert "options differ" in error if internal else not error


async def test_other_errors_reach_podman() -> None:
    host = Host()
    host.create_everywhere.side_effect = UserError("the disk is full")
    assert await host.create() == "tulle: the disk is full"
