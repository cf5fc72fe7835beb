"""Concurrent random requests, cancelled at any step, while containers exit and the daemon is killed.

At every moment, no address has two owners. When all is quiet, nothing is left of what failed or ended, and a
restart changes nothing. Only a container that still runs may keep an address from a request that was killed.

Policy holds throughout: a container with a label is never open, and has no rules of a request that failed.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePublished, FakeVeths
from tulle.core.containers import Containers, takeover
from tulle.core.containers.attachments import Attachments
from tulle.core.containers.inventory import ContainerInfo, Inventory, RunState, Runtime
from tulle.core.requests import AttachRequest, DetachRequest
from tulle.errors import UserError
from tulle.events import Save
from tulle.features.policy.enforcer import PolicyEnforcer
from tulle.features.policy.store import PolicyStore
from tulle.host.containers.veth import Wiring
from tulle.host.state.store import Record
from tulle.networks.address_arguments import AddressSpec, AutoAddress, ManualAddress
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import Container, Endpoint
from tulle.resources.labels import Labels
from tulle.resources.policy import ALLOW_ALL, format_rules

BOXES = [f"netns:box{number}" for number in range(3)]
CHOSEN = [IPv4Interface((IPv4Address("10.40.1.0") + number, 16)) for number in range(4)]
LABELS = {BOXES[0]: {"tulle.allow": "labelled"}, BOXES[1]: {"tulle.alow": "misspelt"}, BOXES[2]: {}}


class Machine:
    """What survives a daemon: the kernel, the disk and the containers."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.kernel: dict[str, Endpoint] = {}
        self.disk: dict[str, Any] = {}
        self.alive = {box: f"{box}-0" for box in BOXES}
        """The namespace of each container."""
        self.steps = 0

    def copy(self) -> Machine:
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
            del self.kernel[one.veth]
        self.steps += 1
        self.alive[box] = f"{box}-{self.steps}"
        return gone


class Daemon(FakeVeths):
    """One life of the daemon, in which each step takes its time."""

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self.machine = machine
        self.addresses, self.names = Allocator(self), FakeNames()
        self.writing = asyncio.Lock()
        self.unsaved: dict[tuple[str, str], bytes | None] = {}
        disk = deepcopy(machine.disk)
        self.addresses.holding.update(disk.get("held", {}))
        self.names.known.update(disk.get("names", {}))
        networks = Mock(**SHARED_ONLY, **{"addresses.adopt.side_effect": self.addresses.adopt})
        parts = self.addresses, self.names, FakeFiles(), self, networks
        records = [Record(*key, value) for key, value in machine.disk.get("records", {}).items()]
        self.inventory = Inventory(self.endpoints, records, self.keep)
        self.containers = Containers(
            *cast(Any, parts),
            Attachments(records, self.keep, self.saved),
            cast(Any, FakePublished()),
            inventory=self.inventory,
            around_attach=lambda request: self.policy.requested(request),
        )
        runner: Any = SimpleNamespace(node=SimpleNamespace(names=self.names), pump=lambda: None)
        path: Any = SimpleNamespace(in_kernel=True, reason="a test")
        self.policy = PolicyEnforcer(runner, self.containers, lambda: path, PolicyStore(records, self.keep))
        self.inventory.listeners.append(self.policy.container_changed)

    def read_labels(self, box: str) -> None:
        """What a runtime does before it connects a container, and at any time afterwards."""
        labels = Labels.of(LABELS[box], ())
        self.inventory.put(
            ContainerInfo(id=box, runtime=Runtime.PODMAN, labels=labels, state=RunState.RUNNING)
        )

    def rules(self) -> dict[str, str]:
        """Those of each connected container."""
        found = {endpoint.container.id: self.policy.rules_at(endpoint) for endpoint in self.endpoints}
        return {
            box: "everybody" if rules is ALLOW_ALL else format_rules(rules) for box, rules in found.items()
        }

    def forget(self, veth: str) -> None:
        self.policy.changed(self.endpoints.remove(veth))

    async def step(self) -> None:
        for _ in range(self.machine.random.randrange(4)):
            await asyncio.sleep(0)

    def keep(self, record: Save) -> None:
        self.unsaved[record.kind, record.key] = record.value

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
            self.policy.changed(self.endpoints.put(one))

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
            raise UserError("it has exited", 404)
        if self.machine.random.random() < 0.1:
            raise UserError("the kernel refuses it", 500)
        there = () if known is None else known.addresses
        made = replace(
            self.add(container.id, *map(str, dict.fromkeys([*there, *addresses])), veth=namespace),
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
        self.machine.kernel.pop(endpoint.veth, None)
        self.forget(endpoint.veth)

    def change(self, endpoint: Endpoint) -> Endpoint:
        self.policy.changed(self.endpoints.put(endpoint))
        assert not LABELS[endpoint.container.id] or self.policy.rules_at(endpoint) is not ALLOW_ALL
        self.machine.kernel[endpoint.veth] = endpoint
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
        self.refused: set[str] = set()
        """The rules of the requests that this daemon has answered with an error."""

        async def find(reference: str, ident: str | None = None) -> Container:
            await self.daemon.step()
            return expect(reference, ident)

        def expect(reference: str, ident: str | None = None) -> Container:
            return Container(ident or reference, machine.alive[reference], reference)

        async def exists(container: Container) -> bool:
            await self.daemon.step()
            return machine.alive[container.id] == container.namespace

        monkeypatch.setattr("tulle.host.containers.netns_lookup.find_container", find)
        monkeypatch.setattr(
            "tulle.host.containers.netns_lookup.expect_container",
            lambda reference, ident: replace(expect(reference, ident), namespace=""),
        )
        monkeypatch.setattr("tulle.host.containers.netns_lookup.exists", exists)

    async def act(self) -> None:
        """One random event."""
        random, containers = self.machine.random, self.daemon.containers
        box = random.choice(BOXES)
        reference = parse_container(box)
        specs: list[AddressSpec] = [ManualAddress(one) for one in random.sample(CHOSEN, random.randrange(3))]
        match random.choices(("attach", "detach", "cancel", "end", "kill"), (8, 6, 4, 2, 1))[0]:
            case "attach":
                allow = random.choice([None, f"client{len(self.requests)}"])
                request = AttachRequest(reference, tuple(specs or [AutoAddress()]), allow=allow)
                self.daemon.read_labels(box)
                self.requests.append(asyncio.ensure_future(self.attach(self.daemon, request, self.refused)))
            case "detach":
                leaving = DetachRequest(reference, tuple(specs))
                self.requests.append(asyncio.ensure_future(containers.detach(leaving)))
            case "cancel" if self.requests:
                random.choice(self.requests).cancel()
            case "end":
                for one in self.machine.end(box):
                    if self.daemon.endpoints.at(one.veth) is not None:
                        self.daemon.lose_interface(one)
            case "kill":
                await self.restart()
        for _ in range(random.randrange(6)):
            await asyncio.sleep(0)

    async def attach(self, daemon: Daemon, request: AttachRequest, refused: set[str]) -> None:
        try:
            await daemon.containers.attach(request)
        except UserError, asyncio.CancelledError:
            refused.add(request.allow or "")
            raise
        endpoint = daemon.containers.find(request.container.id)
        if request.allow is not None and endpoint is not None:
            assert daemon.rules()[request.container.id] == request.allow

    async def restart(self) -> None:
        """Kill the daemon: what it still does has no effect here."""
        self.daemon.machine = self.machine.copy()
        self.daemon = Daemon(self.machine)
        self.refused = set()
        await takeover.take_over(self.daemon.containers)
        self.daemon.policy.take_over()
        self.machine.check()

    async def quiet(self) -> None:
        """Wait for all answers, and let the daemon compare everything."""
        for result in await asyncio.gather(*self.requests, return_exceptions=True):
            if isinstance(result, AssertionError):
                raise result
        for _ in range(20):
            for found in await self.daemon.containers.differences(True):
                try:
                    await found.restore()
                except UserError:
                    continue
        await takeover.compare_addresses(self.daemon.containers)
        await self.daemon.saved()


@pytest.mark.slow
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
        rules = daemon.rules()
        assert session.refused.isdisjoint(rules.values())
        assert not any(LABELS[box] and text in ("everybody", "misspelt") for box, text in rules.items())
        assert all(record.allow is None for record in daemon.containers.attachments)
        await session.restart()
        await session.quiet()
        assert session.daemon.rules() == rules
        after = {one.container.id: set(one.addresses) for one in machine.kernel.values()}
        assert after == connected, "a restart changes nothing"
