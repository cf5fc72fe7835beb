"""The events in the life of an endpoint, and the order in which their subscribers are called."""

from bisect import insort
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from enum import IntEnum, auto
from ipaddress import IPv4Address

from tulle.networks.endpoints import Change, Endpoint
from tulle.networks.network import Network
from tulle.networks.port_ranges import PortRanges

Reserve = Callable[[Network, Sequence[IPv4Address]], AbstractAsyncContextManager[None]]
"""A handler of ``EndpointEvents.reserving``. It gets the network and the container's new addresses."""


class Subscriber(IntEnum):
    """The parts of the daemon that subscribe. Each event calls them in this order, not in the order in which
    they subscribed.
    """

    # The parts of ``Veths`` itself. They only queue their work.
    MOVED_INTERFACES = auto()
    ANNOUNCEMENTS = auto()
    DEFAULT_ROUTES = auto()
    # An endpoint is restricted before other hosts and containers learn of it.
    NETWORKS = auto()
    ANTI_SPOOFING = auto()
    FAILURES = auto()
    PROJECT_NAMES = auto()
    FEATURES = auto()
    ADVERTISER = auto()
    DNS_VIEWS = auto()
    ATTACHMENTS = auto()
    DEFAULT_GATEWAY = auto()
    SHARED_RANGE = auto()
    PODMAN_INVENTORY = auto()
    DNS_REDIRECTS = auto()
    DNS_PROBES = auto()
    DOCKER_INVENTORY = auto()
    DOCKER_START_CHECK = auto()
    DOCKER_FORMER_ADDRESSES = auto()  # after the quarantine feature has read an address's former holder
    DOCKER_PORTS = auto()
    DOCKER_FINISHER = auto()
    DOCKER_PLUGIN = auto()


class Event[Handler]:
    """Iterating yields the handlers in the order of ``Subscriber``."""

    def __init__(self) -> None:
        self._subscriptions: list[tuple[Subscriber, Handler]] = []

    def subscribe(self, subscriber: Subscriber, handler: Handler) -> None:
        insort(self._subscriptions, (subscriber, handler), key=lambda subscription: subscription[0])

    def __iter__(self) -> Iterator[Handler]:
        return iter([handler for _, handler in self._subscriptions])


class EndpointEvents:
    """All events of endpoints, listed in the order in which they first occur. Features get them as
    ``Feature`` hooks.

    If a handler raises, the later handlers are skipped, and the request that caused the event fails.
    """

    def __init__(self) -> None:
        self.reserving: Event[Reserve] = Event()
        """Entered while a container gets new addresses. It may refuse them (UserError)."""
        self.configured: Event[Callable[[Endpoint, bool], None]] = Event()
        """tulle has set up a new interface, which it does except on Docker's networks. Called in a thread
        that is in the container. The second argument says whether to redirect the container's DNS queries."""
        self.veth_created: Event[Callable[[Endpoint], None]] = Event()
        """A new host-side veth is about to be set up. Called in a thread."""
        self.changed: Event[Callable[[Change], None]] = Event()
        """An endpoint was added, changed or removed. If its interface disappears, the endpoint only changes:
        its ``index`` is 0 until ``Veths.forget`` removes it."""
        self.starting: Event[Callable[[str], Awaitable[None]]] = Event()
        """Docker is about to move an interface into its container, and waits for the handlers. They get the
        name of the host-side veth."""
        self.publishing: Event[Callable[[str, PortRanges], Awaitable[None]]] = Event()
        """Like ``starting``, with the container's ``ports`` that are not bound to the host's loopback."""
        self.moved: Event[Callable[[Endpoint], None]] = Event()
        """Docker has moved an interface into its container, and may still be setting it up."""
        self.disturbed: Event[Callable[[Endpoint], None]] = Event()
        """Another process has set an interface down and up, or changed its veth's eBPF programs."""
