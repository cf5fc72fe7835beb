"""Lets a Docker container see the clients of its ``ports`` at its tulle address and interface.

Docker publishes ports only through a second interface on ``docker_gwbridge``, which gets the default route.
Inside the container, the default route moves to the tulle interface. An eBPF program hands arriving packets
to that interface, a DNAT rule gives them its address (``port_redirect_rules``), and a second program hands
the replies back (``port_replies``). Applications do not see the second interface's address
(``hidden_address``), and cannot use it for anything else (``gwbridge_guard``).

The moved route keeps Docker's gateway and has no metric. So a VPN client replaces it as on a bridge, which
leaves no fallback, and Docker can still delete it when it connects the container to a bridge.

``set_up`` does this while a container starts, and ``reconcile`` repairs it later. Both observe the container,
and apply the steps that ``port_redirect_plan`` chooses.

The host keeps Docker's own rules and proxies. Nothing here needs the daemon or outlives the container.
"""

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import cache, cached_property
from importlib.resources import files
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.loader import BpfObject, MapShape, maps_of_programs
from tulle.host.bpf.map import Layout, Map, fields, number
from tulle.host.concurrency import failures
from tulle.host.containers import gwbridge_guard, netns_lookup, port_redirect_rules
from tulle.host.containers.gwbridge_guard import Guard
from tulle.host.containers.hidden_address import GwbridgeLink, find_gwbridge_link
from tulle.host.containers.namespace import enter
from tulle.host.containers.port_redirect_plan import (
    ANY_LENGTH,
    Action,
    ChangeRoutes,
    MarkAsSetUp,
    Redirect,
    Reveal,
    Sandbox,
    Step,
    TulleInterface,
    Wanted,
    plan,
)
from tulle.host.containers.port_replies import ReplyHook
from tulle.host.containers.reply_exemptions import TABLE, exempt_replies
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.conntrack import forget_udp_to
from tulle.host.netlink.links import find_link
from tulle.host.netlink.notifications import ROUTES, ROUTING
from tulle.host.netlink.qdiscs import NO_QDISC
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link, Route
from tulle.host.nftables import nft
from tulle.host.sockets.readiness import ready_sockets
from tulle.host.system.kernel_version import kernel_version
from tulle.networks.endpoints import Endpoint
from tulle.networks.mac_address import mac_bytes
from tulle.networks.port_ranges import PortRanges
from tulle.problems import Code

_VISIBLE_ADDRESS = "visible address"  # a key for ``failures``
_SETUP_TIMEOUT = 2.0
"""Seconds for which one call waits until Docker has set up the container."""
_ETHERNET_HEADER = 14
_OFF, _LOOSE = "0", "2"  # values of ``rp_filter``


class NotRedirected(Exception):
    """A container is on docker_gwbridge, but ``set_up`` has not run in it."""


Served = dict[str, IPv4Address]
"""The host-side veth of the interface that serves the ports, if any, with the address on docker_gwbridge."""

_SETTINGS = Layout("port_redirect", number("I", int), fields("II4s4sI6s2xI", Redirect))
_ARRAY = 2
_SHAPE = MapShape(_ARRAY, _SETTINGS.key.size, _SETTINGS.value.size, max_entries=1, flags=0)


def set_up(
    endpoints: Sequence[Endpoint], ports: PortRanges, resolver: IPv4Address, bridge_mac: str, guard: bool
) -> Served | None:
    """Wait for Docker's default route in a container that starts or is connected, and take it over.

    Returns None if Docker has not finished. ``resolver``: the address to which Docker adds a route on each
    tulle interface. Otherwise like ``reconcile``, but ``forget_early_clients`` must follow.
    """
    with _entered(endpoints) as container:
        container.programs()  # the slowest step, while Docker is busy too
        if not container.wait_for_docker(resolver):
            return None
        wanted = Wanted(container.redirect(), bridge_mac, hide=True, guard=guard, is_starting=True)
        return container.reconcile(wanted, ports)


def reconcile(
    endpoints: Sequence[Endpoint], ports: PortRanges, bridge_mac: str, hide: bool, guard: bool
) -> Served | None:
    """Follow changes of a container's networks, and restore what it has removed.

    ``endpoints``: those that can have the default route, best first. ``ports``: the container's side of its
    ``ports``. ``hide``: whether to hide its address on docker_gwbridge. ``guard``: whether to restrict that
    interface, as none of its other networks needs it. Returns None without a redirect. Needs a new thread.
    Raises OSError, UserError, BpfUnavailable and NotRedirected.
    """
    with _entered(endpoints) as container:
        redirect = container.redirect()
        # Another tool may have removed the programs from the host-side veths.
        if _is_set_up(container.links) or (
            redirect and filters.attached(redirect.gwbridge_if, Direction.INGRESS)
        ):
            return container.reconcile(Wanted(redirect, bridge_mac, hide, guard), ports)
        if redirect is None:
            return None
        raise NotRedirected("it was started without eBPF, or while the daemon stopped")


def remove(former: Endpoint) -> None:
    """Undo the redirect in a container that has left its last endpoint. Raises OSError, UserError."""
    with _entered([former]) as container:
        container.remove()


def forget_early_clients(endpoint: Endpoint, published: IPv4Address) -> None:
    """A client that came before the rules would keep its conntrack entry for as long as it sends.

    The calling thread is in the container. This walks the kernel's whole table, so no start waits for it.
    """
    forget_udp_to(published, unless_translated_to=endpoint.addresses[0].ip)


@contextmanager
def _entered(endpoints: Sequence[Endpoint]) -> Iterator["_Container"]:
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

        yield _Container(host, inside, stack, endpoints, on_host)


class _TulleLink(NamedTuple):
    """An interface in the container."""

    ifindex: int
    endpoint: Endpoint
    replies: ReplyHook


class _Container:
    """Works in the container whose network namespace the calling thread is in."""

    def __init__(
        self,
        host: Rtnl,
        inside: Rtnl,
        stack: ExitStack,
        endpoints: Sequence[Endpoint],
        on_host: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._host, self._inside, self._stack = host, inside, stack
        self._endpoints, self._on_host = endpoints, on_host
        self._programs: BpfObject | None = None

    def programs(self) -> BpfObject:
        """This container's own copy of the eBPF programs and their maps, loaded at first use."""
        if self._programs is None:
            compiled = (files("tulle.host.bpf") / "docker_ports.bpf.o").read_bytes()
            self._programs = self._stack.enter_context(BpfObject(compiled))
            self._programs.load({})
        return self._programs

    @cached_property
    def links(self) -> list[_TulleLink]:
        """The tulle interfaces. The first has the ports."""
        return self._read_links()

    def _read_links(self) -> list[_TulleLink]:
        return [
            _TulleLink(veth.peer, endpoint, ReplyHook(veth, self._host, self._on_host))
            for veth, endpoint in self._veths()
        ]

    def _veths(self) -> list[tuple[Link, Endpoint]]:
        """The host-side veths whose other end is in the container."""
        veths = ((find_link(self._host, endpoint.veth), endpoint) for endpoint in self._endpoints)
        return [(veth, endpoint) for veth, endpoint in veths if veth and veth.peer_namespace is not None]

    def wait_for_docker(self, resolver: IPv4Address) -> bool:
        """Wait until all interfaces have routes, and there is a default route. False after a timeout.

        A container that was set up before may have deleted its default route.
        """
        deadline = time.monotonic() + _SETUP_TIMEOUT
        was_set_up = cache(self._was_set_up)  # its requests compete with Docker's for a lock
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, ROUTING) as changes:
            changes.bind((0, 1 << ROUTES - 1))
            while True:
                routes, moved = self._routes(), {veth.peer for veth, _ in self._veths()}
                ready = {route.link for route in routes if route.reaches(resolver)}
                has_default = any(route.is_default for route in routes)
                if len(ready & moved) == len(self._endpoints) and (has_default or was_set_up()):
                    return True
                if not ready_sockets([changes], deadline - time.monotonic()):
                    return False
                while ready_sockets([changes], 0):  # each address brings several routes
                    changes.recv(1)

    def _was_set_up(self) -> bool:
        """A swarm overlay keeps the interface on docker_gwbridge while the tulle interfaces are replaced."""
        gwbridge = find_gwbridge_link(self._host, self._inside)  # not cached: Docker may still add it
        return (gwbridge is not None and gwbridge.is_hidden) or _is_set_up(self._read_links())

    def redirect(self) -> Redirect | None:
        """None if the container is not on docker_gwbridge, or Docker has not set that interface up yet."""
        if not self.links or (gwbridge := self._gwbridge) is None:
            return None
        if not (gwbridge.link.is_up or gwbridge.is_hidden):
            return None
        index, endpoint, _ = self.links[0]
        # Before Linux 5.12, a redirect drops frames above the MTU (later kernels use
        # ``dev_forward_skb_nomtu`` in net/core/filter.c). They stay on their interface instead.
        is_limited = kernel_version() < (5, 12)
        return Redirect(
            index,
            gwbridge.ifindex,
            gwbridge.address.packed,
            gwbridge.gateway.packed,
            self._inside.link(index).mtu + _ETHERNET_HEADER if is_limited else ANY_LENGTH,
            mac_bytes(endpoint.mac),
            gwbridge.link.peer,
        )

    def reconcile(self, wanted: Wanted, ports: PortRanges) -> Served:
        for link in self.links:
            has_ports = wanted.redirect is not None and link is self.links[0]
            _check_qdisc(self._inside, link, has_ports)
            if not has_ports:
                failures.resolved(_VISIBLE_ADDRESS, of=link.endpoint.veth)
        sandbox = self._observe(wanted)
        for step in plan(sandbox, wanted):
            self._apply(step, wanted, ports)
        if wanted.redirect is None or sandbox.must_wait:
            return {}
        return {self.links[0].endpoint.veth: IPv4Address(wanted.redirect.address)}

    def _observe(self, wanted: Wanted) -> Sandbox:
        """A start waits for this, so it skips what cannot exist before the first redirect."""
        tulle_interfaces = [
            TulleInterface(
                index,
                endpoint.addresses[0].ip,
                bool(hook.program),
                hook.is_attached,
                _settings_of(hook.program),
            )
            for index, endpoint, hook in self.links
        ]
        if (redirect := wanted.redirect) is None or (gwbridge := self._gwbridge) is None:
            return Sandbox(tulle_interfaces)
        former = _settings_of(filters.attached(gwbridge.ifindex, Direction.INGRESS))
        first = self._inside.link(redirect.tulle_if)
        entry = self._inside.get(netlink.find_neighbour(first.index, gwbridge.gateway)) if former else None
        has_large_frames = redirect.max_length != ANY_LENGTH
        return Sandbox(
            tulle_interfaces,
            former,
            default_routes=tuple(route for route in self._routes() if route.is_default),
            is_up=first.is_up,
            mtu=first.mtu,
            has_neighbour=entry is not None and entry.is_permanent and entry.mac == wanted.bridge_mac,
            gwbridge_name=gwbridge.link.name,
            gwbridge_mtu=gwbridge.link.mtu,
            gwbridge_routes=() if gwbridge.is_hidden else gwbridge.gateway_routes(self._inside),
            has_arp_programs=gwbridge.has_arp_programs(),
            has_dnat=former is not None and port_redirect_rules.exist(),
            can_disable_rp_filter=has_large_frames and sysctl.read("ipv4/conf/all/rp_filter") == _OFF,
        )

    def _apply(self, step: Step, wanted: Wanted, ports: PortRanges) -> None:
        match step:
            case ChangeRoutes(requests):
                self._inside.send(requests)
            case MarkAsSetUp(index):
                next(link for link in self.links if link.ifindex == index).replies.attach(self.programs())
            case Action.REMOVE_DNAT:
                port_redirect_rules.remove()
            case _:
                self._apply_to_redirect(step, wanted, ports)

    def _apply_to_redirect(self, step: Action | Reveal, wanted: Wanted, ports: PortRanges) -> None:
        redirect, gwbridge, endpoint = wanted.redirect, self._gwbridge, self.links[0].endpoint
        assert redirect is not None
        assert gwbridge is not None
        match step:
            case Action.DISABLE_RP_FILTER | Action.LOOSEN_RP_FILTER:
                mode = _OFF if step is Action.DISABLE_RP_FILTER else _LOOSE
                sysctl.write({f"ipv4/conf/{interfaces.name_of(gwbridge.ifindex)}/rp_filter": mode})
            case Action.ATTACH_REPLY_PROGRAMS:
                with closing(self.programs().map(_SETTINGS)) as settings:
                    settings.set(0, redirect)
                for link in self.links:
                    link.replies.attach(self.programs())
            case Action.ATTACH_REQUEST_PROGRAM:
                filters.attach(gwbridge.ifindex, Direction.INGRESS, self.programs().program("tulle_ports_in"))
            case Action.ATTACH_ARP_PROGRAMS:
                gwbridge.attach_arp_programs(self.programs())
            case Action.UPDATE_GUARD:
                macs = mac_bytes(gwbridge.link.mac), mac_bytes(gwbridge.bridge_mac)
                self._update_guard(redirect, Guard(*macs, redirect.address) if wanted.guard else None)
            case Action.RESTRICT_IPV6_ROUTE:
                gwbridge_guard.restrict_ipv6_route(self._inside, gwbridge.ifindex, ports)
            case Action.EXEMPT_REPLIES:
                exempt_replies(self._inside, ports)
            case Action.HIDE:
                gwbridge.hide(self._inside)
                failures.resolved(_VISIBLE_ADDRESS, of=endpoint.veth)
            case Reveal(cause, remedy):
                gwbridge.reveal(self._inside)
                own, second = endpoint.addresses[0].ip, gwbridge.address.ip
                effect = f"the container at {own} sees its second address {second}"
                remedy = f"if it announces that address to other containers, {remedy}"
                failures.report(
                    _VISIBLE_ADDRESS, Code.SETTING_IGNORED, effect, cause, remedy, of=endpoint.veth
                )
            case Action.WRITE_DNAT:
                port_redirect_rules.write(redirect, gwbridge.address.network, endpoint, ports)
            case Action.FORGET_EARLY_CLIENTS:
                forget_early_clients(endpoint, gwbridge.address.ip)
            case Action.VERIFY_REPLIES:
                for link in self.links:
                    link.replies.verify()

    def remove(self) -> None:
        """The rules go even without an interface on docker_gwbridge: a later one may get the same address."""
        nft.apply_here([*nft.removal(TABLE, "ip"), *nft.removal(TABLE, "inet")])
        link = self._gwbridge
        if link is None or not (former := _settings_of(filters.attached(link.ifindex, Direction.INGRESS))):
            return
        self._update_guard(former, None)
        link.reveal(self._inside)
        link.detach_arp_programs()
        # The default route may have left with the tulle link.
        if not any(route.is_default for route in self._routes()):
            self._inside.send([netlink.main_default_route(link.ifindex, link.gateway)])
        filters.detach(link.ifindex, Direction.INGRESS, filters.HANDLE)

    def _update_guard(self, redirect: Redirect, guard: Guard | None) -> None:
        with self._on_host():
            gwbridge_guard.reconcile(redirect.gwbridge_veth, guard, self.programs)

    @cached_property
    def _gwbridge(self) -> GwbridgeLink | None:
        return find_gwbridge_link(self._host, self._inside)

    def _routes(self) -> list[Route]:
        return self._inside.dump(netlink.list_routes(netlink.MAIN_TABLE))


def _check_qdisc(inside: Rtnl, link: _TulleLink, has_ports: bool) -> None:
    """Report a rate limit that replies bypass, because their hook comes before it."""
    endpoint, is_bypassed = link.endpoint, has_ports and not link.replies.is_on_host
    if is_bypassed and (qdisc := inside.link(link.ifindex).qdisc) not in NO_QDISC:
        failures.report(
            "qdisc",
            Code.SETTING_UNAPPLIED,
            f"replies from the `ports` of the container at {endpoint.addresses[0].ip}"
            f" bypass its qdisc {qdisc}",
            f"tulle's eBPF program could not run first on {endpoint.veth}",
            "restart the container; if this returns, use the label tulle.publish instead of `ports`",
            of=endpoint.veth,
        )
    else:
        failures.resolved("qdisc", of=endpoint.veth)


def _is_set_up(links: Sequence[_TulleLink]) -> bool:
    return any(link.replies.program for link in links)


def _settings_of(program: int | None) -> Redirect | None:
    """None for a program of the container itself, or with another layout of the map."""
    with maps_of_programs([program] if program else []) as maps:
        found = maps.get(_SETTINGS.name)
        if found is None or found.shape != _SHAPE:
            return None
        return Map(found.fd, _SETTINGS).get(0)
