"""Enters a container, and reads its state for the redirect of Docker's ``ports``.

``port_redirect`` explains the redirect, which moves published ports from the container's interface on
docker_gwbridge to its tulle interface. This module only reads, and ``port_redirect_plan`` decides what to do.

Inside ``entered``, ``read_container`` finds the interfaces, and ``wanted_redirect`` derives the desired
settings from them. ``sandbox`` then reads the actual state, with which the plan compares these settings.

The address on docker_gwbridge is *hidden* if tulle has deleted it from that interface, so that applications
do not announce it (``hidden_address``). For a host-side veth, ``peer`` is the index of the container's end.
"""

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache
from importlib.resources import files
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.loader import BpfObject, MapShape, maps_of_programs
from tulle.host.bpf.map import Layout, Map, fields, number
from tulle.host.containers import netns_lookup, port_redirect_rules
from tulle.host.containers.hidden_address import GwbridgeLink, find_gwbridge_link
from tulle.host.containers.namespace import enter
from tulle.host.containers.port_redirect_plan import ANY_LENGTH, Redirect, Sandbox, TulleInterface, Wanted
from tulle.host.containers.port_replies import ReplyHook
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import sysctl
from tulle.host.netlink.links import find_link
from tulle.host.netlink.notifications import ROUTES, ROUTING
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link, Route
from tulle.host.sockets.readiness import ready_sockets
from tulle.host.system.kernel_version import kernel_version
from tulle.networks.endpoints import Endpoint
from tulle.networks.mac_address import mac_bytes

_SETUP_TIMEOUT = 2.0
"""Seconds for which one call waits until Docker has set up the container."""
_ETHERNET_HEADER = 14
_ROUTE_CHANGES = 1 << (ROUTES - 1)  # netlink's group mask for notifications about IPv4 routes
SETTINGS = Layout("port_redirect", number("I", int), fields("II4s4sI6s2xI", Redirect))
_ARRAY = 2  # BPF_MAP_TYPE_ARRAY
_SHAPE = MapShape(_ARRAY, SETTINGS.key.size, SETTINGS.value.size, max_entries=1, flags=0)


class Access(NamedTuple):
    """What a thread works with while it is in the container of ``endpoints``."""

    endpoints: Sequence[Endpoint]
    host: Rtnl  # a netlink socket in the host's network namespace
    inside: Rtnl  # a netlink socket in the container
    on_host: Callable[[], AbstractContextManager[None]]  # moves the thread to the host's network namespace
    programs: Callable[[], BpfObject]  # the container's own eBPF programs and maps, loaded at first use


class TulleLink(NamedTuple):
    """A tulle interface in the container."""

    ifindex: int
    endpoint: Endpoint
    replies: ReplyHook  # where the eBPF program for its replies is attached


class Container(NamedTuple):
    """The interfaces of a container. The first of its tulle ``links`` serves the published ports."""

    links: list[TulleLink]
    gwbridge: GwbridgeLink | None

    @property
    def has_reply_program(self) -> bool:
        return any(link.replies.program for link in self.links)


@contextmanager
def entered(endpoints: Sequence[Endpoint]) -> Iterator[Access]:
    """Move the calling thread, which must be new, into the container of these endpoints."""
    with (
        open("/proc/thread-self/ns/net", "rb") as host_netns,
        Rtnl() as host,
        netns_lookup.inside(endpoints[0].container) as container_netns,
        Rtnl() as inside,
        ExitStack() as stack,
    ):

        @contextmanager
        def on_host() -> Iterator[None]:
            enter(host_netns.fileno())
            try:
                yield
            finally:
                enter(container_netns)

        @cache
        def programs() -> BpfObject:
            compiled = (files("tulle.host.bpf") / "docker_ports.bpf.o").read_bytes()
            loaded = stack.enter_context(BpfObject(compiled))
            loaded.load({})
            return loaded

        yield Access(endpoints, host, inside, on_host, programs)


def read_container(access: Access) -> Container:
    links = [
        TulleLink(veth.peer, endpoint, ReplyHook(veth, access.host, access.on_host))
        for veth, endpoint in _veths(access)
    ]
    return Container(links, find_gwbridge_link(access.host, access.inside))


def _veths(access: Access) -> list[tuple[Link, Endpoint]]:
    """The host-side veths whose other end is in the container."""
    veths = ((find_link(access.host, endpoint.veth), endpoint) for endpoint in access.endpoints)
    # ``peer_namespace`` is None while the other end is still on the host.
    return [(veth, endpoint) for veth, endpoint in veths if veth and veth.peer_namespace is not None]


def wait_for_docker(access: Access, resolver: IPv4Address) -> bool:
    """Wait until Docker has set up the container's routes. Returns False after a timeout.

    Each tulle interface must have a route to ``resolver``, and there must be a default route. A container
    that already has the redirect needs no default route, because it may have deleted that route itself.
    """
    deadline = time.monotonic() + _SETUP_TIMEOUT
    # Read at most once, because reading competes with Docker for a lock.
    was_set_up = cache(lambda: _was_set_up(read_container(access)))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, ROUTING) as changes:
        changes.bind((0, _ROUTE_CHANGES))
        while True:
            routes = main_routes(access)
            tulle_links = {veth.peer for veth, _ in _veths(access)}  # those that Docker has moved so far
            links_with_route = {route.link for route in routes if route.reaches(resolver)}
            all_have_route = len(tulle_links & links_with_route) == len(access.endpoints)
            has_default = any(route.is_default for route in routes)
            if all_have_route and (has_default or was_set_up()):
                return True
            if not ready_sockets([changes], deadline - time.monotonic()):
                return False
            while ready_sockets([changes], 0):  # drain them: each address causes several notifications
                changes.recv(1)


def _was_set_up(container: Container) -> bool:
    """Whether the container has had the redirect before.

    A hidden address shows that even if all tulle interfaces were replaced, together with their programs. The
    interface on docker_gwbridge outlasts them if the container is also on a swarm overlay.
    """
    return (container.gwbridge is not None and container.gwbridge.is_hidden) or container.has_reply_program


def wanted_redirect(access: Access, container: Container) -> Redirect | None:
    """The settings for the container's eBPF programs.

    None if the container is not on docker_gwbridge, or Docker has not set that interface up yet.
    """
    gwbridge = container.gwbridge
    if not container.links or gwbridge is None:
        return None
    if not (gwbridge.link.is_up or gwbridge.is_hidden):
        return None
    index, endpoint, _ = container.links[0]
    # Before Linux 5.12, a redirect drops frames above the MTU (later kernels use
    # ``dev_forward_skb_nomtu`` in net/core/filter.c). There, such frames are not redirected.
    is_limited = kernel_version() < (5, 12)
    return Redirect(
        tulle_if=index,
        gwbridge_if=gwbridge.ifindex,
        address=gwbridge.address.packed,
        gateway=gwbridge.gateway.packed,
        max_length=(access.inside.link(index).mtu + _ETHERNET_HEADER) if is_limited else ANY_LENGTH,
        tulle_mac=mac_bytes(endpoint.mac),
        gwbridge_veth=gwbridge.link.peer,
    )


def sandbox(access: Access, container: Container, wanted: Wanted) -> Sandbox:
    """Read all the state that ``plan`` needs.

    A container's start waits for this. So the neighbour entry and the DNAT rules are read only if a redirect
    is already installed, because they cannot exist before.
    """
    tulle_interfaces = [
        TulleInterface(
            index,
            endpoint.addresses[0].ip,
            has_program=bool(hook.program),
            is_at_right_hook=hook.is_attached,
            settings=settings_of(hook.program),
        )
        for index, endpoint, hook in container.links
    ]
    redirect, gwbridge = wanted.redirect, container.gwbridge
    if redirect is None or gwbridge is None:
        return Sandbox(tulle_interfaces)
    installed = settings_of(filters.attached(gwbridge.ifindex, Direction.INGRESS))
    first = access.inside.link(redirect.tulle_if)
    entry = access.inside.get(netlink.find_neighbour(first.index, gwbridge.gateway)) if installed else None
    is_length_limited = redirect.max_length != ANY_LENGTH
    return Sandbox(
        tulle_interfaces,
        current=installed,
        default_routes=tuple(route for route in main_routes(access) if route.is_default),
        is_up=first.is_up,
        mtu=first.mtu,
        has_neighbour=entry is not None and entry.is_permanent and entry.mac == wanted.bridge_mac,
        gwbridge_name=gwbridge.link.name,
        gwbridge_mtu=gwbridge.link.mtu,
        gwbridge_routes=() if gwbridge.is_hidden else gwbridge.gateway_routes(access.inside),
        has_arp_programs=gwbridge.has_arp_programs(),
        has_dnat=installed is not None and port_redirect_rules.exist(),
        # The plan needs this only if frames above ``max_length`` stay on docker_gwbridge.
        can_disable_rp_filter=is_length_limited and sysctl.read("ipv4/conf/all/rp_filter") == "0",
    )


def main_routes(access: Access) -> list[Route]:
    return access.inside.dump(netlink.list_routes(netlink.MAIN_TABLE))


def settings_of(program: int | None) -> Redirect | None:
    """The settings in the map of the eBPF program with this id.

    None if the program is not tulle's but the container's own, or if its map has another layout.
    """
    with maps_of_programs([program] if program else []) as maps:
        found = maps.get(SETTINGS.name)
        if found is None or found.shape != _SHAPE:
            return None
        return Map(found.fd, SETTINGS).get(0)
