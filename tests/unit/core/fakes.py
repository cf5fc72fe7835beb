"""What ``Containers`` works with, in memory."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from tulle.core.requests import AttachRequest, Published
from tulle.errors import UserError
from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.containers.endpoint_events import EndpointEvents
from tulle.host.containers.veth import Wiring
from tulle.networks.address_arguments import AddressSpec, AutoAddress, ManualAddress
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import DOCKER, Container, Endpoint, Endpoints
from tulle.networks.network import SHARED

DEFAULT = IPv4Network("10.40.0.0/16")

SHARED_ONLY = {
    "zone.return_value": "",
    "mac.return_value": "02:00:00:00:00:01",
    "outdated_mac.return_value": None,
    "with_id.return_value": SHARED,
    "addresses.held_for.side_effect": lambda _network, held: held,
    "addresses.by_network.side_effect": lambda held: [(SHARED, held)] if held else [],
}
"""What ``IsolatedNetworks`` says where no container is on an isolated network."""


class FakeAddresses:
    """Hands out 10.40.0.1, .2, ... and holds them; ``wait`` stands for an allocation that takes its time."""

    def __init__(self) -> None:
        self.holding: dict[str, list[IPv4Interface]] = defaultdict(list)
        self.claimed: list[tuple[str, IPv4Interface]] = []
        self.told: list[str] = []
        self.notify_changed = self.told.append
        self.refusal: UserError | None = None
        self.wait: asyncio.Event | None = None
        self.default_subnet = DEFAULT
        self._count = 0

    async def obtain(self, ident: str, spec: AddressSpec) -> IPv4Interface:
        if self.wait is not None:
            await self.wait.wait()
        if self.refusal is not None:
            raise self.refusal
        if isinstance(spec, ManualAddress):
            found = spec.interface
        else:
            subnet = spec.subnet or DEFAULT
            there = [one for one in self.holding[ident] if one.ip in subnet]
            if there:
                return there[0]
            self._count += 1
            found = IPv4Interface((subnet.network_address + self._count, subnet.prefixlen))
        self.holding[ident].append(found)
        return found

    async def saved(self) -> None:
        pass

    def matches(self, interface: IPv4Interface, specs: Sequence[AddressSpec]) -> bool:
        for spec in specs or (AutoAddress(),):
            if isinstance(spec, ManualAddress):
                if interface == spec.interface:
                    return True
            elif interface.ip in (spec.subnet or DEFAULT):
                return True
        return False

    def release(self, ident: str, address: IPv4Address | None) -> list[IPv4Interface]:
        freed = [one for one in self.holding[ident] if address in (None, one.ip)]
        self.holding[ident] = [one for one in self.holding[ident] if one not in freed]
        return freed

    def held_by(self, ident: str) -> list[IPv4Interface]:
        return list(self.holding.get(ident, ()))

    def held(self) -> Mapping[str, Sequence[IPv4Interface]]:
        return {ident: addresses for ident, addresses in self.holding.items() if addresses}

    def claim_later(self, ident: str, interface: IPv4Interface) -> None:
        self.claimed.append((ident, interface))


class FakeNames:
    """Names by container."""

    domain = "tulle.internal."

    def __init__(self) -> None:
        self.known: dict[str, set[tuple[str, IPv4Address]]] = defaultdict(set)
        self.refusal: Exception | None = None

    async def add(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        self.put(container, hostname, addresses)

    def put(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        if isinstance(self.refusal, UserError):
            raise self.refusal
        self.add_derived(container, hostname, addresses)

    def rename(self, container: str, former: str, hostname: str) -> None:
        self.known[container] = {
            (hostname if name == former else name, address) for name, address in self.known[container]
        }

    def keep_only(self, container: str, records: Collection[tuple[str, IPv4Address]]) -> None:
        self.known[container] &= set(records)

    def add_derived(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        self.known[container] |= {(hostname, address) for address in addresses}

    async def saved(self) -> None:
        if self.refusal is not None:
            raise self.refusal

    def records_of(self, container: str) -> list[tuple[str, IPv4Address]]:
        return list(self.known[container])

    def address_gone(self, container: str, address: IPv4Address) -> None:
        self.known[container] = {one for one in self.known[container] if one[1] != address}

    def container_gone(self, container: str) -> None:
        self.known.pop(container, None)

    def holders(self) -> Collection[str]:
        return [container for container, names in self.known.items() if names]


class FakeVeths:
    """Endpoints on the shared network by container; ``refusal`` is what the kernel says to the next
    request."""

    def __init__(self) -> None:
        self.endpoints = Endpoints()
        self.events = EndpointEvents()
        self.locks = KeyedLock()
        self.refusal: Exception | None = None
        self.routes: list[bool | None] = []

    @property
    def there(self) -> dict[str, Endpoint]:
        return {one.container.id: one for one in self.endpoints}

    async def start(self, _find_network: object, _applied: object) -> None:
        pass

    @asynccontextmanager
    async def locked(self, veth: str) -> AsyncIterator[Endpoint | None]:
        known = self.endpoints.at(veth)
        async with self.locks.of(known.lock if known is not None else veth):
            yield self.endpoints.at(veth)

    async def each(self, veths: Iterable[str], work: Callable[[Endpoint], Awaitable[None]]) -> None:
        for endpoint in filter(None, map(self.endpoints.at, veths)):
            await work(endpoint)

    def add(self, ident: str, *addresses: str, veth: str = "", wiring: Wiring | None = None) -> Endpoint:
        wiring = wiring or Wiring()
        made = Endpoint(
            Container(ident, f"ns-{ident}", ident) if ident else Container("", "", ""),
            wiring.network,
            tuple(map(IPv4Interface, addresses)),
            wiring.mac or "02:00:00:00:00:01",
            "tulle0",
            veth or wiring.veth or f"tl{ident}",
            len(self.endpoints) + 5,
            DOCKER if is_engine_id(ident) else wiring.engine,
            wiring.engine_key,
        )
        self.endpoints.put(made)
        return made

    async def connect(
        self,
        container: Container,
        addresses: Sequence[IPv4Interface],
        wiring: Wiring,
        known: Endpoint | None = None,
    ) -> Endpoint:
        if self.refusal is not None:
            raise self.refusal
        self.routes.append(wiring.multicast_route)
        before = known.addresses if known is not None else ()
        return self.add(container.id, *map(str, dict.fromkeys([*before, *addresses])), wiring=wiring)

    async def remove_addresses(self, endpoint: Endpoint, leaving: Sequence[IPv4Interface]) -> Endpoint:
        changed = replace(endpoint, addresses=tuple(one for one in endpoint.addresses if one not in leaving))
        self.endpoints.put(changed)
        return changed

    async def remove(self, endpoint: Endpoint) -> None:
        self.forget(endpoint.veth)
        await asyncio.sleep(0)

    def put(self, endpoint: Endpoint) -> None:
        self.endpoints.put(endpoint)

    def lose_interface(self, endpoint: Endpoint) -> None:
        """The kernel reports that an interface is gone."""
        change = self.endpoints.put(replace(endpoint, index=0))
        for listener in self.events.changed:
            listener(change)

    async def describe(self, endpoint: Endpoint) -> None:
        self.endpoints.put(endpoint)

    def forget(self, veth: str) -> None:
        self.endpoints.remove(veth)


class FakePublished:
    """The published ports, by the port of their container on the bridge."""

    def __init__(self) -> None:
        self.there: dict[str, Sequence[Published]] = {}
        self.targets: dict[str, IPv4Interface] = {}

    async def take_over(self, published: Mapping[str, Sequence[Published]]) -> None:
        self.there = dict(published)

    async def present(self, endpoint: Endpoint, ports: Sequence[Published]) -> None:
        self.there[endpoint.veth], self.targets[endpoint.veth] = ports, endpoint.addresses[0]

    async def absent(self, veth: str) -> None:
        self.there.pop(veth, None)


class FakeFiles:
    """Which containers have files of ours."""

    def __init__(self) -> None:
        self.written: dict[str, AttachRequest] = {}
        self.updated: list[str] = []

    def write(self, request: AttachRequest, addresses: Sequence[IPv4Interface]) -> None:
        self.written[request.container.id] = request

    def update(self, ident: str) -> None:
        self.updated.append(ident)

    def remove(self, ident: str) -> None:
        self.written.pop(ident, None)
