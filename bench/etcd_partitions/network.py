"""A network of either kind as its users see it: containers come to all its hosts, are asked for, and go.

What they are told is judged here. A missing answer is a failed operation, which is counted; a wrong one ends
the bench.
"""

import itertools
import time
from collections.abc import Callable
from typing import Protocol

from lab.host import Host
from lab.wait import wait_until

TIMEOUT = 3.0
"""Seconds after which an operation counts as failed."""
OPERATIONS = ("allocate", "register", "resolve", "release")
_ASK_AGAIN = 0.002
_MERGE = 120.0
_NOWHERE = "192.0.2.1"
"""What a name is registered for when its container got no address."""


class Unavailable(Exception):
    """The network did not do what it was asked."""


class Client(Protocol):
    """The network's agent on one host, for one thread. Every method raises Unavailable when it fails."""

    def allocate(self, ident: str) -> str:
        """A free address for a container."""

    def release(self, ident: str) -> None:
        """Give a container's address back."""

    def register(self, ident: str, name: str, address: str) -> None:
        """Make a name known."""

    def resolve(self, name: str) -> str | None:
        """The address of a name; None if nobody is called so."""


class Times:
    """Seconds that each operation took; None for one that failed."""

    def __init__(self) -> None:
        self.of: dict[str, list[float | None]] = {operation: [] for operation in OPERATIONS}

    def measure[T](self, operation: str, act: Callable[[], T]) -> T | None:
        """The result of ``act()``, None if it failed."""
        began = time.monotonic()
        try:
            result = act()
        except Unavailable:
            self.of[operation].append(None)
            return None
        took = time.monotonic() - began
        self.of[operation].append(took if took <= TIMEOUT else None)
        return result


class Network:
    """One system on all hosts; ``client`` makes its agent on a host. Hosts may work at the same time."""

    def __init__(self, client: Callable[[Host], Client]) -> None:
        self.client = client
        self._numbers = itertools.count()
        self._holders: dict[str, str] = {}
        """Who has an address now, on whatever side of a partition."""
        self._kept: dict[Host, tuple[str, str]] = {}
        """The newest container of each host, and its address."""
        self._names: dict[str, str] = {}

    def work(self, host: Host, neighbour: Host, rounds: int) -> Times:
        """A container comes to the host, the neighbour finds it by name, the one before goes; and again."""
        times = Times()
        host.inside(lambda: self._rounds(host, neighbour, rounds, times))
        return times

    def _rounds(self, host: Host, neighbour: Host, rounds: int, times: Times) -> None:
        client = self.client(host)
        for _ in range(rounds):
            ident = self.ident(host)
            address = times.measure("allocate", lambda ident=ident: self.allocate(client, ident))
            named = address or _NOWHERE
            times.measure("register", lambda i=ident, a=named: client.register(i, i, a))
            neighbour.inside(
                lambda i=ident, a=named: times.measure("resolve", self._finding(neighbour, i, a))
            )
            if host in self._kept:
                times.measure("release", lambda: self._release(client, *self._kept[host]))
            if address:
                self._kept[host] = (ident, address)

    def ident(self, host: Host) -> str:
        """For a new container."""
        return f"{host.short}-{next(self._numbers)}"

    def allocate(self, client: Client, ident: str) -> str:
        """An address that nobody else has."""
        address = client.allocate(ident)
        holder = self._holders.setdefault(address, ident)
        assert holder == ident, f"{address} was given to {ident} while {holder} had it"
        return address

    def _release(self, client: Client, ident: str, address: str) -> None:
        self._holders.pop(address, None)  # first, as somebody else may have it before the answer is here
        client.release(ident)

    def _finding(self, host: Host, name: str, address: str) -> Callable[[], None]:
        """Ask on a host until the name is known there: news may still be on its way."""
        client = self.client(host)

        def find() -> None:
            until = time.monotonic() + TIMEOUT
            while not _knows(client, name, address):
                if time.monotonic() > until:
                    raise Unavailable(f"{name} is not known on {host.short}")
                time.sleep(_ASK_AGAIN)
            self._names[name] = address

        return find

    def check_merged(self, hosts: list[Host]) -> None:
        """After a partition, every host must resolve all names, and allocate an unused address."""
        for host in hosts:
            host.inside(lambda host=host: wait_until(
                lambda: self._knows_all(self.client(host)), _MERGE, f"{host.short} knows all names"
            ))  # fmt: skip
            host.inside(lambda host=host: self.allocate(self.client(host), self.ident(host)))

    def _knows_all(self, client: Client) -> bool:
        try:
            return all(_knows(client, name, address) for name, address in self._names.items())
        except Unavailable:
            return False


def _knows(client: Client, name: str, address: str) -> bool:
    """Whether the name is known; what is known must be right."""
    found = client.resolve(name)
    if found not in (None, address):
        raise ValueError(f"{name} resolved to {found}, not {address}")
    return found is not None
