"""Decides which steps give a container the redirect of its Docker ``ports``. This module does no I/O.

Docker delivers published ports to the container's interface on docker_gwbridge. The redirect hands these
packets to the tulle interface, sends the replies back, and hides the address on docker_gwbridge from
applications. ``port_redirect`` explains the parts. In short, the container gets:

- the *request program* (eBPF), which hands packets from docker_gwbridge to the tulle interface;
- *reply programs* on its tulle interfaces, which hand the replies back;
- a DNAT rule from its address on docker_gwbridge to its tulle address;
- its default route on the tulle interface, although the gateway is still Docker's.

``plan`` compares what is ``Wanted`` with the container's state (``Sandbox``), and returns the missing steps.
"""

from enum import Enum, auto
from ipaddress import IPv4Address
from typing import NamedTuple

import msgspec

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request
from tulle.host.netlink.values import Route

ANY_LENGTH = 0xFFFFFFFF  # a ``max_length`` without a limit


class Redirect(NamedTuple):
    """The settings of a container's eBPF programs (``struct port_redirect``)."""

    tulle_if: int  # the indexes of the container's two interfaces
    gwbridge_if: int
    address: bytes  # the container's address on docker_gwbridge
    gateway: bytes  # the host's address there
    max_length: int  # longer frames are not handed to ``tulle_if``; a limit only before Linux 5.12
    tulle_mac: bytes
    gwbridge_veth: int  # the index of the host's end of ``gwbridge_if``


class Wanted(msgspec.Struct, frozen=True):
    """The desired state of a container."""

    redirect: Redirect | None  # None if the container has no working interface on docker_gwbridge
    bridge_mac: str  # of tulle's bridge on the host
    hide: bool  # hide the address on docker_gwbridge; False if an exited Docker needs it for a restore
    guard: bool  # restrict that interface to replies; False if a swarm overlay needs the interface too
    is_starting: bool = False  # the container is starting, and the caller does ``FORGET_EARLY_CLIENTS`` later


class TulleInterface(msgspec.Struct, frozen=True):
    """A tulle interface in the container, and its eBPF program for replies."""

    index: int
    address: IPv4Address
    has_program: bool = False
    is_at_right_hook: bool = False  # the program is at the eBPF hook that ``port_replies`` chooses
    settings: Redirect | None = None  # what the program's map contains


class Sandbox(msgspec.Struct, frozen=True):
    """The current state of a container. If no redirect is wanted, only ``interfaces`` is filled in."""

    interfaces: list[TulleInterface]  # the first serves the ports
    current: Redirect | None = None  # the settings of the program on docker_gwbridge
    default_routes: tuple[Route, ...] = ()  # of the main table
    # The first tulle interface:
    is_up: bool = True
    mtu: int = 0
    has_neighbour: bool = False
    """It has a neighbour entry for Docker's gateway. A link that goes down loses the entry and its routes."""
    # The interface on docker_gwbridge:
    gwbridge_name: str = ""
    gwbridge_mtu: int = 0
    gwbridge_routes: tuple[Route, ...] = ()  # with a gateway, in any table; none if the address is hidden
    has_arp_programs: bool = False
    has_dnat: bool = False
    can_disable_rp_filter: bool = False  # ``all/rp_filter`` is 0; the kernel applies the higher value

    @property
    def has_lost_interface(self) -> bool:
        """Whether Docker has disconnected the tulle interface that had the ports."""
        indexes = [each.index for each in self.interfaces]
        return self.current is not None and self.current.tulle_if not in indexes

    @property
    def must_wait(self) -> bool:
        """Whether the redirect cannot move to another tulle interface yet.

        That is the case while the disconnected interface still has a default route that the container has set
        itself. Docker calls the driver's ``Leave`` before it removes the interface (``sbLeave`` in moby 28's
        libnetwork/endpoint.go). Adding a second default route now would leak traffic whenever the first
        route's gateway does not answer ARP. Docker's event for the disconnect causes the next check.
        """
        if self.current is None or not self.has_lost_interface:
            return False
        index, gateway = self.current.tulle_if, str(IPv4Address(self.current.gateway))
        return any(route.link == index and route.gateway != gateway for route in self.default_routes)


class Action(Enum):
    """The steps without arguments; ``port_redirect`` applies them."""

    DISABLE_RP_FILTER = auto()
    LOOSEN_RP_FILTER = auto()
    ATTACH_REPLY_PROGRAMS = auto()
    ATTACH_REQUEST_PROGRAM = auto()
    ATTACH_ARP_PROGRAMS = auto()  # ARP keeps working for the hidden address
    # The next four are planned again even if they are done, and then do nothing.
    UPDATE_GUARD = auto()  # apply ``Wanted.guard``
    RESTRICT_IPV6_ROUTE = auto()  # keep Docker's IPv6 default route only for replies, as the guard requires
    EXEMPT_REPLIES = auto()  # replies need not follow a default route that the container has set
    HIDE = auto()  # the address on docker_gwbridge

    WRITE_DNAT = auto()
    FORGET_EARLY_CLIENTS = auto()  # conntrack entries from before the DNAT
    VERIFY_REPLIES = auto()  # fail if a reply program has ended up at the ingress, where it gets no replies
    REMOVE_DNAT = auto()


class ChangeRoutes(msgspec.Struct, frozen=True):
    requests: list[Request]


class Reveal(msgspec.Struct, frozen=True):
    """Let the container see its address on docker_gwbridge, and report why."""

    cause: str
    remedy: str


class MarkAsSetUp(msgspec.Struct, frozen=True):
    """Attach a reply program without settings, which only records that this interface has been handled.

    ``port_redirect.reconcile`` takes a reply program as proof that the container was set up at its start.
    """

    index: int


Step = Action | ChangeRoutes | Reveal | MarkAsSetUp


def plan(sandbox: Sandbox, wanted: Wanted) -> list[Step]:
    """The steps that redirect the ports to the first tulle interface, or that end the redirect.

    The order matters: replies must work before requests arrive, and ARP before the address is hidden.
    """
    redirect = wanted.redirect
    if redirect is None:
        return _leave_to_bridge(sandbox) if sandbox.interfaces else []
    rp_filter_step, needs_address = _rp_filter(sandbox, redirect)
    steps: list[Step] = [rp_filter_step]
    if sandbox.must_wait:
        return steps
    is_new = sandbox.current != redirect  # there is none yet, or its settings have changed
    can_reply = all(each.is_at_right_hook and each.settings == redirect for each in sandbox.interfaces)
    needs_programs = is_new or not can_reply
    if needs_programs:
        steps.append(Action.ATTACH_REPLY_PROGRAMS)
    # Move the routes only for a new redirect, or after the link was down. At other times, the container may
    # have changed its routes on purpose, as a VPN client does.
    to_move: list[Route] = []
    was_down = not sandbox.has_neighbour
    if (is_new or was_down) and sandbox.is_up:
        to_move = _dockers_default_routes(sandbox, redirect)
        steps.append(_move_routes(sandbox, redirect, wanted.bridge_mac, to_move))
    if needs_programs:
        steps.append(Action.ATTACH_REQUEST_PROGRAM)
    if not sandbox.has_arp_programs:
        steps.append(Action.ATTACH_ARP_PROGRAMS)
    steps.append(Action.UPDATE_GUARD)
    if wanted.guard:
        steps.append(Action.RESTRICT_IPV6_ROUTE)
    steps += [Action.EXEMPT_REPLIES, _visibility(sandbox, wanted, to_move, needs_address)]
    is_intact = not is_new and sandbox.has_arp_programs and sandbox.has_dnat
    if not is_intact:
        steps.append(Action.WRITE_DNAT)
        if not wanted.is_starting:
            steps.append(Action.FORGET_EARLY_CLIENTS)
    return [*steps, Action.VERIFY_REPLIES]


def _rp_filter(sandbox: Sandbox, redirect: Redirect) -> tuple[Action, bool]:
    """The step for the rp_filter on docker_gwbridge, and whether the filter needs the address to be visible.

    A strict filter would drop the host's ARP requests, because the route back to the host uses the tulle
    interface. A loose filter suffices, unless frames above ``max_length`` stay on docker_gwbridge: even a
    loose filter drops them if the interface has no address.
    """
    if redirect.max_length == ANY_LENGTH:
        return Action.LOOSEN_RP_FILTER, False
    if sandbox.can_disable_rp_filter:
        return Action.DISABLE_RP_FILTER, False
    return Action.LOOSEN_RP_FILTER, True


def _leave_to_bridge(sandbox: Sandbox) -> list[Step]:
    """The steps that end the redirect, because one of Docker's bridge networks has the ports.

    Docker has replaced the default route itself.
    """
    steps: list[Step] = []
    for interface in sandbox.interfaces:
        if interface.settings:  # it was part of a redirect, so remove the gateway route of ``_move_routes``
            to_gateway = netlink.overriding_route(interface.index, IPv4Address(interface.settings.gateway))
            steps.append(ChangeRoutes([netlink.route_removal(to_gateway)]))
        if not interface.has_program:
            steps.append(MarkAsSetUp(interface.index))
    return [*steps, Action.REMOVE_DNAT]


def _dockers_default_routes(sandbox: Sandbox, redirect: Redirect) -> list[Route]:
    """The default routes to Docker's gateway that are not on the right interface yet."""
    gateway = str(IPv4Address(redirect.gateway))
    return [
        each for each in sandbox.default_routes if each.gateway == gateway and each.link != redirect.tulle_if
    ]


def _move_routes(sandbox: Sandbox, redirect: Redirect, bridge_mac: str, to_move: list[Route]) -> ChangeRoutes:
    """Route Docker's gateway through the tulle interface, and move the default route there.

    The default route is added only if it replaces those in ``to_move``, or was lost with a disconnected tulle
    interface. So a default route that the container has replaced or deleted is not restored.

    The route to the gateway is in the local table (``overriding_route``), which comes first. In the main
    table, it would keep Docker from connecting the container to docker_gwbridge again.
    """
    index, gateway = redirect.tulle_if, IPv4Address(redirect.gateway)
    to_gateway, source = netlink.overriding_route(index, gateway), str(sandbox.interfaces[0].address)
    requests = [
        netlink.permanent_neighbour(index, gateway, bridge_mac),
        netlink.extend_route(to_gateway, source=source),
        *(netlink.route_removal(netlink.main_default_route(route.link, gateway)) for route in to_move),
    ]
    if to_move or sandbox.has_lost_interface:
        default = netlink.main_default_route(index, gateway)
        if sandbox.gwbridge_mtu < sandbox.mtu:  # replies must fit both links: a redirect does not fragment
            default = netlink.extend_route(default, mtu=sandbox.gwbridge_mtu)
        requests.append(default)
    return ChangeRoutes(requests)


def _visibility(sandbox: Sandbox, wanted: Wanted, to_move: list[Route], needs_address: bool) -> Step:
    """The step that hides the address on docker_gwbridge, or that reveals it if it is needed."""
    if not wanted.hide:
        return Reveal("Docker needs it to restore the container", "start Docker")
    if needs_address:
        return Reveal(
            "before Linux 5.12, its rp_filter needs that address",
            "create it with `--sysctl net.ipv4.conf.all.rp_filter=0`, or upgrade the kernel",
        )
    # Hiding the address would delete the link's routes. So it stays if a route remains there after
    # ``_move_routes``, which removes only the routes in ``to_move`` that have Docker's ``proto boot``.
    removed = [route for route in to_move if route.protocol == netlink.PROTO_BOOT]
    if any(route not in removed for route in sandbox.gwbridge_routes):
        cause = f"it has added a route through {sandbox.gwbridge_name}"
        return Reveal(cause, "move that route to its tulle interface")
    return Action.HIDE
