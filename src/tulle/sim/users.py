"""What simulated users have asked for: their containers and pending requests, and the interface through which
the invariants observe them.
"""

from dataclasses import dataclass, field
from ipaddress import IPv4Interface
from typing import Protocol

from tulle.ipam.allocator_events import Done, Failed


@dataclass(slots=True)
class Container:
    """A running container with its addresses and its name."""

    ident: str
    hostname: str
    addresses: set[IPv4Interface] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class UserRequest:
    """A pending request, made at the time ``at``."""

    what: str  # "allocate", "claim", "adopt" (a running container's address), "rmpeer" or "reset"
    ident: str  # the container; for "rmpeer" the peer ID, and for "reset" either "force" or ""
    hostname: str
    at: float
    messages: int
    """Number of IPAM messages that the daemon had sent before."""


class Watcher[M](Protocol):
    """Receives the events on all machines; ``invariants`` implements it. ``M`` is the type of a machine."""

    def assigned(self, machine: M, ident: str, interface: IPv4Interface) -> None:
        """A container received this address."""

    def released(self, machine: M, ident: str, interface: IPv4Interface) -> None:
        """A container no longer has this address."""

    def answered(self, machine: M, asked: UserRequest, answer: Done | Failed) -> None:
        """A request has completed."""

    def logged(self, machine: M, level: str, text: str) -> None:
        """The daemon wrote a log line."""

    def closed_link(self, machine: M, reason: str) -> None:
        """The daemon closed a connection."""

    def processed(self, machine: M) -> None:
        """The daemon has handled an event."""

    def voted(self, machine: M) -> None:
        """The daemon sends a message of the IPAM bootstrap election."""

    def disk_lost(self, machine: M) -> None:
        """The disk is lost, or will be: its ranges are ignored from now on."""

    def started(self, machine: M) -> None:
        """A new daemon has read its disk, and done nothing else yet."""
