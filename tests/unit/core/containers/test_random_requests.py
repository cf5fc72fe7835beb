"""Random requests at once, cancelled at any step, while containers end and the daemon is killed.

At every moment, no address has two owners. When all is quiet, nothing is left of what failed or ended, and a
restart changes nothing. Only a container that still runs may keep an address from a request that was killed.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface
from random import Random
from typing import Any, cast
from unittest.mock import Mock

import pytest

from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePorts, FakePublished
from tulle.core.containers import Containers, takeover
from tulle.core.containers.attachments import Attachments
from tulle.core.requests import AttachRequest, DetachRequest
from tulle.errors import UserError
from tulle.events import Save
from tulle.host.containers.veth import Wiring
from tulle.host.store import Record
from tulle.networks.address_arguments import AddressSpec, AutoAddress, ManualAddress
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import Container, Endpoint

BOXES = [f"netns:box{number}" for number in range(3)]
CHOSEN = [IPv4Interface((IPv4Address("10.40.1.0") + number, 16)) for number in range(4)]


class Machine:
    """What survives a daemon: the kernel, the disk and the containers."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.kernel: dict[str, Endpoint] = {}
        self.disk: dict[str, Any] = {}
        self.alive = {box: f"{box}-0" for box in BOXES}
        """The namespace of each container."""
        self.steps = 0

    def copy(self) -> "Machine":
        """Another one in the same state."""
        made = Machine(0)
        made.kernel, made.disk = dict(self.kernel), dict(self.disk)
        made.alive, made.steps = dict(self.alive), self.steps
        return made

    def check(self) -> None:
        owners = Counter(address for one in self.kernel.values() for address in one.addresses)
        assert max(owners.values(), default=0) <= 1, f"two containers have one address: {self.kernel}"

    def end(self, box: str) -> list[Endpoint]:
        """End a container; returns the interfaces that the kernel has removed with it."""
        gone = [one for one in self.kernel.values() if one.container.id == box]
        for one in gone:
            del self.kernel[one.port]
        self.steps += 1
        self.alive[box] = f"{box}-{self.steps}"
        return gone


class Daemon(FakePorts):
    """One life of the daemon, in which each step takes its time."""

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self.machine = machine
        self.addresses, self.names = Allocator(self), FakeNames()
        self.writing = asyncio.Lock()
        self.unsaved: dict[str, bytes | None] = {}
        disk = deepcopy(machine.disk)
        self.addresses.holding.update(disk.get("held", {}))
        self.names.known.update(disk.get("names", {}))
        networks = Mock(**SHARED_ONLY, **{"addresses.adopt.side_effect": self.addresses.adopt})
        parts = self.addresses, self.names, FakeFiles(), self, networks
        records = [Record("attachment", *one) for one in machine.disk.get("records", {}).items()]
        self.containers = Containers(
            *cast(Any, parts), Attachments(records, self.keep, self.saved), cast(Any, FakePublished())
        )

    async def step(self) -> None:
        for _ in range(self.machine.random.randrange(4)):
            await asyncio.sleep(0)

    def keep(self, record: Save) -> None:
        self.unsaved[record.key] = record.value

    async def saved(self) -> None:
        """All parts are saved together, one state after the other."""
        async with self.writing:
            held = {ident: list(there) for ident, there in self.addresses.holding.items()}
            names = {ident: set(there) for ident, there in self.names.known.items()}
            records = {**self.machine.disk.get("records", {}), **self.unsaved}
            await self.step()
            there = {key: value for key, value in records.items() if value is not None}
            self.machine.disk = {"held": held, "names": names, "records": there}

    async def start(self, _find_network: object, _applied: object) -> None:
        for one in self.machine.kernel.values():
            self.endpoints.put(one)

    async def connect(
        self,
        container: Container,
        addresses: Sequence[IPv4Interface],
        wiring: Wiring,
        known: Endpoint | None = None,
    ) -> Endpoint:
        await self.step()
        namespace = self.machine.alive[container.id]
        if container.namespace not in ("", namespace):
            raise UserError("it has ended", 404)
        if self.machine.random.random() < 0.1:
            raise UserError("the kernel refuses it", 500)
        there = () if known is None else known.addresses
        made = replace(
            self.add(container.id, *map(str, dict.fromkeys([*there, *addresses])), port=namespace),
            container=replace(container, namespace=namespace),
        )
        self.change(made)
        await asyncio.shield(asyncio.sleep(0))
        return made

    async def remove_addresses(self, endpoint: Endpoint, leaving: Sequence[IPv4Interface]) -> Endpoint:
        await self.step()
        kept = tuple(one for one in endpoint.addresses if one not in leaving)
        return self.change(replace(endpoint, addresses=kept))

    async def remove(self, endpoint: Endpoint) -> None:
        await self.step()
        self.machine.kernel.pop(endpoint.port, None)
        self.forget(endpoint.port)

    def change(self, endpoint: Endpoint) -> Endpoint:
        self.endpoints.put(endpoint)
        self.machine.kernel[endpoint.port] = endpoint
        self.machine.check()
        return endpoint


class Allocator(FakeAddresses):
    """Gives no address twice."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__()
        self._daemon = daemon

    async def obtain(self, ident: str, spec: AddressSpec) -> IPv4Interface:
        if not isinstance(spec, ManualAddress):
            await self._daemon.step()
        taken = {one for there in self.holding.values() for one in there}
        own = self.holding[ident]
        if isinstance(spec, ManualAddress):
            if spec.interface in taken - set(own):
                raise UserError(f"{spec.interface} belongs to another container", 409)
            found = spec.interface
        else:
            numbers = (IPv4Interface((IPv4Address("10.40.0.1") + number, 16)) for number in range(99))
            found = next((one for one in own), None) or next(one for one in numbers if one not in taken)
        if found not in own:
            own.append(found)
        return found

    def adopt(self, _network: object, ident: str, interface: IPv4Interface) -> None:
        """The container uses it, and the allocation was not saved."""
        assert interface not in {one for there in self.holding.values() for one in there}
        self.holding[ident].append(interface)


class Session:
    """Requests to one machine."""

    def __init__(self, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.machine = machine = Machine(seed)
        self.daemon = Daemon(machine)
        self.requests: list[asyncio.Task[Any]] = []

        async def find(reference: str, ident: str | None = None) -> Container:
            await self.daemon.step()
            return expect(reference, ident)

        def expect(reference: str, ident: str | None = None) -> Container:
            return Container(ident or reference, machine.alive[reference], reference)

        async def exists(container: Container) -> bool:
            await self.daemon.step()
            return machine.alive[container.id] == container.namespace

        monkeypatch.setattr("tulle.host.containers.naming.find_container", find)
        monkeypatch.setattr(
            "tulle.host.containers.naming.expect_container",
            lambda reference, ident: replace(expect(reference, ident), namespace=""),
        )
        monkeypatch.setattr("tulle.host.containers.naming.exists", exists)

    async def act(self) -> None:
        """One random event."""
        random, containers = self.machine.random, self.daemon.containers
        box = random.choice(BOXES)
        reference = parse_container(box)
        specs: list[AddressSpec] = [ManualAddress(one) for one in random.sample(CHOSEN, random.randrange(3))]
        match random.choices(("attach", "detach", "cancel", "end", "kill"), (8, 6, 4, 2, 1))[0]:
            case "attach":
                request = AttachRequest(reference, tuple(specs or [AutoAddress()]))
                self.requests.append(asyncio.ensure_future(containers.attach(request)))
            case "detach":
                leaving = DetachRequest(reference, tuple(specs))
                self.requests.append(asyncio.ensure_future(containers.detach(leaving)))
            case "cancel" if self.requests:
                random.choice(self.requests).cancel()
            case "end":
                for one in self.machine.end(box):
                    if self.daemon.endpoints.at(one.port) is not None:
                        self.daemon.lose_interface(one)
            case "kill":
                await self.restart()
        for _ in range(random.randrange(6)):
            await asyncio.sleep(0)

    async def restart(self) -> None:
        """Kill the daemon: what it still does has no effect here."""
        self.daemon.machine = self.machine.copy()
        self.daemon = Daemon(self.machine)
        await takeover.take_over(self.daemon.containers)
        self.machine.check()

    async def quiet(self) -> None:
        """Wait for all answers, and let the daemon compare everything."""
        await asyncio.gather(*self.requests, return_exceptions=True)
        for _ in range(20):
            for found in await self.daemon.containers.differences(True):
                try:
                    await found.restore()
                except UserError:
                    continue
        await takeover.compare_addresses(self.daemon.containers)
        await self.daemon.saved()


@pytest.mark.parametrize("seed", range(150))
async def test_no_address_has_two_owners_and_nothing_is_left(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = Session(seed, monkeypatch)
    for _ in range(3):
        for _ in range(25):
            await session.act()
        await session.quiet()
        daemon, machine = session.daemon, session.machine
        connected = {one.container.id: set(one.addresses) for one in machine.kernel.values()}
        assert connected == {one.container.id: set(one.addresses) for one in daemon.endpoints}
        assert connected == {one.container.id: set(one.addresses) for one in daemon.containers.attachments}
        held = {ident: set(there) for ident, there in daemon.addresses.held().items()}
        assert held.keys() == connected.keys()
        assert all(there <= held[ident] for ident, there in connected.items())
        assert set(daemon.names.holders()) == set(connected)
        for box in connected:
            assert {address for _, address in daemon.names.known[box]} <= {one.ip for one in connected[box]}
        await session.restart()
        await session.quiet()
        after = {one.container.id: set(one.addresses) for one in machine.kernel.values()}
        assert after == connected, "a restart changes nothing"
