"""Docker's calls in any order, with cancellations and kills, against the real allocator.

No two running containers share an address, each address of a running container stays allocated, and nothing
is left in the end. Docker does not say which container asks, so a daemon that restarts cannot tell apart two
containers that are starting with the same ``--ip``; that case is left out.

Docker lists a container with its ``--ip`` until its ReleaseAddress call has returned. So that address is not
allocated automatically while the release is in flight, even across a restart of the daemon.
"""

import asyncio
import copy
from collections.abc import Coroutine
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest
from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames
from core.node.runner_rig import FakeKernel
from node.world import Disk, World

from tulle.core.containers import Containers
from tulle.core.ipam.addresses import Addresses
from tulle.core.kernel import Kernel
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.driver_server import calls
from tulle.runtimes.docker.plugin.leftovers import Leftovers
from tulle.runtimes.docker.plugin.network_driver import Driver, InterfaceOptions
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords
from tulle.runtimes.docker.plugin.networks.network_sync import SharedOnly
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

from .conftest import RESOLVER, WHOLE, Docker

SUBNET = "10.40.0.0/29"
"""So small that addresses are reused, and run out."""
CHOSEN = [f"10.40.0.{number}" for number in (1, 2, 3)]
AS_GATEWAY = {"RequestAddressType": "com.docker.network.gateway"}


class Machine:
    """An engine, a kernel and a daemon. ``running`` has the address of each running container, by
    endpoint."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, rng: Random) -> None:
        self.docker, self.rng = Docker(monkeypatch), rng
        self.running: dict[str, str] = {}
        self.commands: list[asyncio.Task[None]] = []
        self.requests: list[asyncio.Task[dict[str, Any]]] = []
        """In a set, their order would differ between runs with the same seed."""
        self.starting: set[str] = set()
        """The chosen addresses of containers that are starting."""
        self.chosen: dict[str, str] = {}
        """The chosen addresses of containers that run or are stopping, by endpoint."""
        self.pool = ""
        self.disk = Disk()

    async def start_daemon(self) -> None:
        docker, world = self.docker, World()
        world.now = now()
        self.runner = NodeRunner(world.add(1, self.disk).node, cast(Kernel, FakeKernel()))
        self.addresses = addresses = Addresses(self.runner)
        self.runner.pump()
        services = SimpleNamespace(
            addresses=addresses,
            names=docker.daemon,
            networks=SimpleNamespace(addresses=addresses, zone=lambda _network: ""),
            veths=docker.veths,
        )
        self.ipam = Ipam(cast(Any, services), WHOLE, on_idle=lambda: None)
        addresses.release_handlers.append(self.ipam.release_if_unused)
        parts = FakeAddresses(), FakeNames(), FakeFiles(), docker.veths, Mock(**SHARED_ONLY)
        networks = NetworkRecords(docker.records, docker.records.kept.values(), addresses.default_subnet)
        wire = InterfaceOptions("tulle", "tulle", 1376, RESOLVER)
        driver = Driver(networks, self.ipam, wire, Containers(*cast(Any, parts)), SharedOnly(self.ipam))
        self.leftovers = Leftovers(driver, AsyncMock(return_value=False))
        await self.leftovers.take_over()
        docker.table = calls(driver)

    async def kill_daemon(self) -> None:
        """Only what is on disk at this moment survives."""
        self.disk = copy.deepcopy(self.disk)
        former = self.runner
        for request in self.requests:
            request.cancel()
        await self.start_daemon()
        await former.close()

    async def call(self, name: str, **body: object) -> dict[str, Any]:
        """A request that takes a while to arrive. UserError if its connection is closed."""
        await self.pause()
        request = asyncio.create_task(self.docker.call(name, **body))
        self.requests.append(request)
        request.add_done_callback(self.requests.remove)
        try:
            await asyncio.wait({request})
        finally:
            request.cancel()
        if request.cancelled():
            raise UserError("the connection was closed")
        return request.result()

    async def pause(self) -> None:
        for _ in range(self.rng.randrange(4)):
            await asyncio.sleep(0)

    def begin(self, command: Coroutine[Any, Any, None]) -> None:
        self.commands.append(asyncio.create_task(command))

    async def start_container(self, wanted: str) -> None:
        if wanted and wanted in self.starting:
            return
        self.starting.add(wanted)
        try:
            await self._start(wanted)
        finally:
            self.starting.discard(wanted)

    async def _start(self, wanted: str) -> None:
        endpoint = self.rng.randbytes(32).hex()
        try:
            address = (await self.call("IpamDriver.RequestAddress", PoolID=self.pool, Address=wanted))[
                "Address"
            ]
        except UserError:
            return
        reference = {"NetworkID": "n1", "EndpointID": endpoint}
        try:
            await self.call("NetworkDriver.CreateEndpoint", **reference, Interface={"Address": address})
            await self.call("NetworkDriver.Join", **reference, SandboxKey=f"/sandbox/{endpoint}")
        except UserError:
            await self.clean_up(endpoint, address)
        else:
            self.docker.veths.taken.add(veth_of(endpoint))
            self.running[endpoint], self.chosen[endpoint] = address, wanted

    def stop_container(self, endpoint: str) -> None:
        self.docker.veths.taken.remove(veth_of(endpoint))
        self.begin(self.clean_up(endpoint, self.running.pop(endpoint)))
        self.commands[-1].add_done_callback(lambda _: self.chosen.pop(endpoint))

    async def clean_up(self, endpoint: str, address: str) -> None:
        """Docker ignores the errors of these calls."""
        for name in ("Leave", "DeleteEndpoint"):
            with suppress(UserError):
                await self.call(f"NetworkDriver.{name}", NetworkID="n1", EndpointID=endpoint)
        with suppress(UserError):
            await self.call("IpamDriver.ReleaseAddress", PoolID=self.pool, Address=address.partition("/")[0])

    async def refuse_network(self, gateway: str) -> None:
        """Docker requests the gateway of a network that overlaps ours, and releases it after the refusal."""
        words = {"PoolID": "10.40.0.0/24", "Address": gateway}
        with suppress(UserError):
            await self.call("IpamDriver.RequestAddress", **words, Options=AS_GATEWAY)
            await self.call("IpamDriver.ReleaseAddress", **words)

    def free_idle(self) -> None:
        """As the plugin does: a chosen address stays while Docker lists a container with it, or one runs."""
        kept = (*self.starting, *self.chosen.values(), *self.running.values())
        listed = {IPv4Interface(text).ip for text in kept if text}
        self.ipam.free_idle(self.ipam.idle - listed)

    def check(self) -> None:
        used = [IPv4Interface(address).ip for address in self.running.values()]
        assert len(used) == len(set(used))
        assert all(self.ipam.holder(address) for address in used)

    async def finish_commands(self) -> None:
        for result in await asyncio.gather(*self.commands, return_exceptions=True):
            assert result is None or isinstance(result, asyncio.CancelledError), result

    async def collect_leftovers(self) -> set[IPv4Address]:
        """The addresses that are allocated after the daemon's periodic checks."""
        for _ in range(2):
            await self.leftovers.remove()
        self.free_idle()
        return set(self.ipam.held())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(20), 104, 177])
async def test_any_calls_with_cancellations_and_kills(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = Random(seed)
    machine = Machine(monkeypatch, rng)
    await machine.start_daemon()
    machine.pool = await machine.docker.network("n1", SUBNET)
    for _ in range(300):
        step = rng.randrange(100)
        if step < 10:
            machine.begin(machine.start_container(rng.choice(["", rng.choice(CHOSEN)])))
        elif step < 17 and machine.running:
            machine.stop_container(rng.choice(list(machine.running)))
        elif step in (17, 18, 19):
            machine.begin(machine.refuse_network(rng.choice(CHOSEN)))
        elif step in (20, 21) and machine.commands:  # Docker is killed, and forgets a command
            rng.choice(machine.commands[-3:]).cancel()
        elif step == 22:
            await machine.kill_daemon()
        elif step in (23, 24, 25):
            machine.free_idle()
        await asyncio.sleep(0)
        machine.check()
    await machine.finish_commands()
    machine.check()
    assert await machine.collect_leftovers() == {IPv4Interface(text).ip for text in machine.running.values()}
    for endpoint in list(machine.running):
        machine.stop_container(endpoint)
    await machine.finish_commands()
    assert await machine.collect_leftovers() == set()
    assert list(machine.docker.veths.endpoints) == []
    await machine.runner.close()
