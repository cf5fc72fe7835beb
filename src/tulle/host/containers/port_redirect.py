"""Lets a Docker container see the clients of its ``ports`` at its tulle address and interface.

Docker publishes ports only through a second interface on ``docker_gwbridge``, which gets the default route.
Inside the container, the default route moves to the tulle interface. An eBPF program hands arriving packets
to that interface, a DNAT rule gives them its address, and a second program hands the replies back
(``port_replies``). Applications do not see the second interface's address (``hidden_address``), and
cannot use it for anything else (``gwbridge_guard``).

The moved route keeps Docker's gateway and has no metric. So a VPN client replaces it as on a bridge, which
leaves no fallback, and Docker can still delete it when it connects the container to a bridge.

``set_up`` does this while a container starts, and ``reconcile`` repairs it later. Both compute the wanted
``Redirect`` and call ``_Sandbox.reconcile``.

A sandbox's ``links`` are the container's tulle interfaces, and the first has the ports.
The host keeps Docker's own rules and proxies. Nothing here needs the daemon or outlives the container.
"""

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import replace
from functools import cache, cached_property
from importlib.resources import files
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.loader import BpfObject, MapShape, maps_of_programs
from tulle.host.bpf.map import Layout, Map, fields, number
from tulle.host.concurrency import failures
from tulle.host.containers import gwbridge_guard, netns_lookup
from tulle.host.containers.hidden_address import GwbridgeLink, find_gwbridge_link
from tulle.host.containers.namespace import enter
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
from tulle.host.nftables.expressions import DROP, field, match, meta, prefix
from tulle.host.nftables.nfnetlink import FAMILIES, NftSocket, comment_of
from tulle.host.sockets.readiness import ready_sockets
from tulle.host.system.kernel_version import kernel_version
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.endpoints import Endpoint
from tulle.networks.mac_address import mac_bytes
from tulle.networks.port_ranges import PortRanges
from tulle.problems import Code

_PREROUTING = nft.Chain("prerouting", "prerouting", "nat", -90)
"""After the container's own NAT rules, because a connection is translated only once."""
_INPUT = nft.Chain("input", "input", "nat", 110)
_FIRST_RULE = "other containers"
"""The comment that ``_has_rules`` looks for."""
_VISIBLE_ADDRESS = "visible address"  # a key for ``failures``
_SETUP_TIMEOUT = 2.0
"""Seconds for which one call waits until Docker has set up the container."""
_ETHERNET_HEADER, _ANY_LENGTH = 14, 0xFFFFFFFF
_OFF, _LOOSE = "0", "2"
"""For ``rp_filter``. Strict mode would drop the host's ARP requests, as the route to it uses tulle."""


class NotRedirected(Exception):
    """A container is on docker_gwbridge, but ``set_up`` has not run in it."""


class Redirect(NamedTuple):
    """The settings of a container's eBPF programs (``struct port_redirect``)."""

    tulle_if: int  # the indexes of the container's two interfaces
    gwbridge_if: int
    address: bytes  # the container's address on docker_gwbridge
    gateway: bytes  # the host's address there
    max_length: int  # longer frames are not handed to ``tulle_if``
    tulle_mac: bytes
    gwbridge_veth: int  # the index of the host's end of ``gwbridge_if``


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
    with _entered(endpoints, bridge_mac) as sandbox:
        sandbox.programs()  # the slowest step, while Docker is busy too
        if not sandbox.wait_for_docker(resolver):
            return None
        links = sandbox.links()
        return sandbox.reconcile(
            links, sandbox.wanted(links), ports, hide=True, guard=guard, is_starting=True
        )


def reconcile(
    endpoints: Sequence[Endpoint], ports: PortRanges, bridge_mac: str, hide: bool, guard: bool
) -> Served | None:
    """Follow changes of a container's networks, and restore what it has removed.

    ``endpoints``: those that can have the default route, best first. ``ports``: the container's side of its
    ``ports``. ``hide``: whether to hide its address on docker_gwbridge. ``guard``: whether to restrict that
    interface, as none of its other networks needs it. Returns None without a redirect. Needs a new thread.
    Raises OSError, UserError, BpfUnavailable and NotRedirected.
    """
    with _entered(endpoints, bridge_mac) as sandbox:
        links = sandbox.links()
        wanted = sandbox.wanted(links)
        # Another tool may have removed the programs from the host-side veths.
        if _is_set_up(links) or (wanted and filters.attached(wanted.gwbridge_if, Direction.INGRESS)):
            return sandbox.reconcile(links, wanted, ports, hide, guard)
        if wanted is None:
            return None
        raise NotRedirected("it was started without eBPF, or while the daemon stopped")


def remove(former: Endpoint) -> None:
    """Undo the redirect in a container that has left its last endpoint. Raises OSError, UserError."""
    with _entered([former], bridge_mac="") as sandbox:
        sandbox.remove()


def forget_early_clients(endpoint: Endpoint, published: IPv4Address) -> None:
    """A client that came before the rules would keep its conntrack entry for as long as it sends.

    The calling thread is in the container. This walks the kernel's whole table, so no start waits for it.
    """
    forget_udp_to(published, unless_translated_to=endpoint.addresses[0].ip)


@contextmanager
def _entered(endpoints: Sequence[Endpoint], bridge_mac: str) -> Iterator["_Sandbox"]:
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

        yield _Sandbox(host, inside, stack, endpoints, bridge_mac, on_host)


class _TulleLink(NamedTuple):
    """An interface in the container."""

    ifindex: int
    endpoint: Endpoint
    replies: ReplyHook


class _Sandbox:
    """Works in the container whose network namespace the calling thread is in."""

    def __init__(
        self,
        host: Rtnl,
        inside: Rtnl,
        stack: ExitStack,
        endpoints: Sequence[Endpoint],
        bridge_mac: str,
        on_host: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._host, self._inside, self._stack = host, inside, stack
        self._endpoints, self._bridge_mac, self._on_host = endpoints, bridge_mac, on_host
        self._programs: BpfObject | None = None

    def programs(self) -> BpfObject:
        """This container's own copy of the eBPF programs and their maps, loaded at first use."""
        if self._programs is None:
            compiled = (files("tulle.host.bpf") / "docker_ports.bpf.o").read_bytes()
            self._programs = self._stack.enter_context(BpfObject(compiled))
            self._programs.load({})
        return self._programs

    def links(self) -> list[_TulleLink]:
        """Best first."""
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
        return (gwbridge is not None and gwbridge.is_hidden) or _is_set_up(self.links())

    def reconcile(
        self,
        links: Sequence[_TulleLink],
        wanted: Redirect | None,
        ports: PortRanges,
        hide: bool,
        guard: bool,
        is_starting: bool = False,
    ) -> Served:
        """Redirect the ports to ``links[0]``, or undo that if ``wanted`` is None.

        The steps are: the programs and routes, the ARP programs, the guard, hiding the address, and the DNAT
        rules. ``is_starting``: the caller runs ``forget_early_clients`` later.
        """
        for link in links:
            has_ports = wanted is not None and link is links[0]
            self._check_qdisc(link, has_ports)
            if not has_ports:
                failures.cured(_VISIBLE_ADDRESS, of=link.endpoint.veth)
        if not links:
            return {}
        if wanted is None or self._gwbridge is None:
            self._leave_to_bridge(links)
            return {}
        endpoint = links[0].endpoint
        needs_address = _relax_rp_filter(wanted)
        # The attached programs' own map records which redirect was set up last.
        former = _settings_of(filters.attached(wanted.gwbridge_if, Direction.INGRESS))
        has_lost_interface = former is not None and all(former.tulle_if != link.ifindex for link in links)
        # Docker calls the driver's ``Leave`` before it removes the interface (``sbLeave`` in moby 28's
        # libnetwork/endpoint.go). While the container's own default route is still there, ``_move_routes``
        # would add none. A second one would leak traffic whenever the first gateway does not answer ARP.
        if former is not None and has_lost_interface and self._has_own_default_route(former):
            return {}  # Docker's event for the disconnect causes the next check
        self._update_programs_and_routes(links, wanted, former, has_lost_interface)
        lacks_arp_programs = not self._gwbridge.has_arp_programs()
        if lacks_arp_programs:
            self._gwbridge.attach_arp_programs(self._inside, self.programs())
        self._update_guard(wanted, guard)
        if guard:
            gwbridge_guard.restrict_ipv6_route(self._inside, wanted.gwbridge_if, ports)
        exempt_replies(self._inside, ports)
        self._hide_or_report(self._gwbridge, endpoint, hide, needs_address)
        if lacks_arp_programs or former != wanted or not _has_rules():
            _translate(wanted, self._gwbridge.address.network, endpoint, ports)
            if not is_starting:
                forget_early_clients(endpoint, IPv4Address(wanted.address))
        for link in links:
            link.replies.verify()
        return {endpoint.veth: IPv4Address(wanted.address)}

    def _has_own_default_route(self, redirect: Redirect) -> bool:
        """Whether the container itself has set a default route on the redirect's tulle interface."""
        return any(
            route.is_default
            and route.link == redirect.tulle_if
            and route.gateway != str(IPv4Address(redirect.gateway))
            for route in self._routes()
        )

    def _update_programs_and_routes(
        self, links: Sequence[_TulleLink], wanted: Redirect, former: Redirect | None, has_lost_interface: bool
    ) -> None:
        """Set up the replies and their routes, and only then the program that redirects requests."""
        index, endpoint, _ = links[0]
        gateway = IPv4Address(wanted.gateway)
        is_outdated = former != wanted or not all(
            link.replies.is_attached and _settings_of(link.replies.program) == wanted for link in links
        )
        if is_outdated:
            self._attach_replies(links, wanted)
        # Move routes only after a change, or after the link was down. At other times the container, such as a
        # VPN client, may have changed them on purpose.
        if (former != wanted or not self._has_neighbour(index, gateway)) and self._link(index).is_up:
            self._move_routes(wanted, endpoint.addresses[0].ip, has_lost_interface)
        if is_outdated:
            filters.attach(wanted.gwbridge_if, Direction.INGRESS, self.programs().program("tulle_ports_in"))

    def remove(self) -> None:
        """The rules go even without an interface on docker_gwbridge: a later one may get the same address."""
        nft.apply_here([*nft.removal(TABLE, "ip"), *nft.removal(TABLE, "inet")])
        link = self._gwbridge
        if link is None or not (former := _settings_of(filters.attached(link.ifindex, Direction.INGRESS))):
            return
        self._update_guard(former, is_wanted=False)
        link.reveal(self._inside)
        link.detach_arp_programs()
        if not any(
            route.is_default for route in self._routes()
        ):  # the default route left with the tulle link
            self._inside.send([netlink.main_default_route(link.ifindex, link.gateway)])
        filters.detach(link.ifindex, Direction.INGRESS, filters.HANDLE)

    def _update_guard(self, redirect: Redirect, is_wanted: bool) -> None:
        links = self._link(redirect.gwbridge_if), self._host.get(netlink.get_link(GWBRIDGE))
        own_mac, bridge_mac = (mac_bytes(link.mac) for link in filter(None, links))
        wanted = gwbridge_guard.Guard(own_mac, bridge_mac, redirect.address) if is_wanted else None
        with self._on_host():
            gwbridge_guard.reconcile(redirect.gwbridge_veth, wanted, self.programs)

    def _hide_or_report(
        self, link: GwbridgeLink, endpoint: Endpoint, hide: bool, needs_address: bool
    ) -> None:
        if not hide:
            cause, remedy = "Docker needs it to restore the container", "start Docker"
        elif needs_address:
            cause = "before Linux 5.12, its rp_filter needs that address"
            remedy = "create it with `--sysctl net.ipv4.conf.all.rp_filter=0`, or upgrade the kernel"
        elif not link.is_hidden and link.has_gateway_route(self._inside):
            cause = f"it has added a route through {interfaces.name_of(link.ifindex)}"
            remedy = "move that route to its tulle interface"
        else:
            link.hide(self._inside)
            failures.cured(_VISIBLE_ADDRESS, of=endpoint.veth)
            return
        link.reveal(self._inside)
        effect = f"the container at {endpoint.addresses[0].ip} sees its second address {link.address.ip}"
        remedy = f"if it announces that address to other containers, {remedy}"
        failures.report(_VISIBLE_ADDRESS, Code.SETTING_IGNORED, effect, cause, remedy, of=endpoint.veth)

    def _check_qdisc(self, link: _TulleLink, has_ports: bool) -> None:
        """Report a rate limit that replies bypass, because their hook comes before it."""
        endpoint, is_bypassed = link.endpoint, has_ports and not link.replies.is_on_host
        if is_bypassed and (qdisc := self._link(link.ifindex).qdisc) not in NO_QDISC:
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
            failures.cured("qdisc", of=endpoint.veth)

    def _attach_replies(self, links: Sequence[_TulleLink], redirect: Redirect) -> None:
        with closing(self.programs().map(_SETTINGS)) as settings:
            settings.set(0, redirect)
        for link in links:
            link.replies.attach(self.programs())

    def _has_neighbour(self, index: int, gateway: IPv4Address) -> bool:
        """A link that goes down loses this entry together with its routes."""
        found = self._inside.get(netlink.find_neighbour(index, gateway))
        return bool(found and found.is_permanent and found.mac == self._bridge_mac)

    def _leave_to_bridge(self, links: Sequence[_TulleLink]) -> None:
        """One of Docker's bridges has the ports, and Docker has replaced the default route."""
        for index, _, replies in links:
            if former := _settings_of(replies.program):
                self._inside.send(
                    [netlink.route_removal(netlink.overriding_route(index, IPv4Address(former.gateway)))]
                )
            if not replies.program:
                replies.attach(self.programs())  # without settings: only a marker for ``_is_set_up``
        if nft.exists(TABLE, "ip"):
            nft.apply_here(nft.removal(TABLE, "ip"))

    def _move_routes(self, redirect: Redirect, own: IPv4Address, has_lost_interface: bool) -> None:
        """Move Docker's gateway to the tulle interface: from another, or from a tulle interface that is gone.

        A default route that the container has replaced or deleted stays so. The route to the gateway is not
        in the main table, where it would keep Docker from connecting the container to docker_gwbridge again.
        """
        index, gateway = redirect.tulle_if, IPv4Address(redirect.gateway)
        to_gateway = netlink.overriding_route(index, gateway)
        requests = [
            netlink.permanent_neighbour(index, gateway, self._bridge_mac),
            replace(to_gateway, attributes=[*to_gateway.attributes, ("RTA_PREFSRC", str(own))]),
        ]
        removals = [
            netlink.route_removal(netlink.main_default_route(route.link, gateway))
            for route in self._routes()
            if route.is_default and route.gateway == str(gateway) and route.link != index
        ]
        if removals or has_lost_interface:
            requests += [*removals, self._default_route(redirect)]
        self._inside.send(requests)

    def _default_route(self, redirect: Redirect) -> netlink.Request:
        """Replies must also fit the interface on docker_gwbridge, because a redirect does not fragment."""
        route = netlink.main_default_route(redirect.tulle_if, IPv4Address(redirect.gateway))
        mtu = self._mtu(redirect.gwbridge_if)
        if mtu >= self._mtu(redirect.tulle_if):
            return route
        return replace(route, attributes=[*route.attributes, ("RTA_METRICS", {"attrs": [("RTAX_MTU", mtu)]})])

    @cached_property
    def _gwbridge(self) -> GwbridgeLink | None:
        return find_gwbridge_link(self._host, self._inside)

    def wanted(self, links: Sequence[_TulleLink]) -> Redirect | None:
        """None if the container is not on docker_gwbridge, or Docker has not set that interface up yet."""
        if not links or (gwbridge := self._gwbridge) is None:
            return None
        link = self._link(gwbridge.ifindex)
        if not (link.is_up or gwbridge.is_hidden):
            return None
        index, endpoint, _ = links[0]
        return Redirect(
            index,
            gwbridge.ifindex,
            gwbridge.address.packed,
            gwbridge.gateway.packed,
            self._max_length(index),
            mac_bytes(endpoint.mac),
            link.peer,
        )

    def _max_length(self, index: int) -> int:
        """Before Linux 5.12, a redirect drops frames above the MTU (later kernels use
        ``dev_forward_skb_nomtu`` in net/core/filter.c). They stay on their interface instead."""
        if kernel_version() >= (5, 12):
            return _ANY_LENGTH
        return self._mtu(index) + _ETHERNET_HEADER

    def _mtu(self, index: int) -> int:
        return self._link(index).mtu

    def _link(self, index: int) -> Link:
        return self._inside.link(index)

    def _routes(self) -> list[Route]:
        return self._inside.dump(netlink.list_routes(netlink.MAIN_TABLE))


def _relax_rp_filter(redirect: Redirect) -> bool:
    """Relax ``rp_filter`` on docker_gwbridge. Returns whether the interface must keep its address.

    Frames above ``max_length`` stay there, and without an address an active filter drops them.
    The filter can be turned off only if ``all`` is off, because the higher of both values applies.
    """
    has_large_frames = redirect.max_length != _ANY_LENGTH
    is_off = has_large_frames and sysctl.read("ipv4/conf/all/rp_filter") == _OFF
    name = interfaces.name_of(redirect.gwbridge_if)
    sysctl.write({f"ipv4/conf/{name}/rp_filter": _OFF if is_off else _LOOSE})
    return has_large_frames and not is_off


def _is_set_up(links: Sequence[_TulleLink]) -> bool:
    return any(link.replies.program for link in links)


def _settings_of(program: int | None) -> Redirect | None:
    """None for a program of the container itself, or with another layout of the map."""
    with maps_of_programs([program] if program else []) as maps:
        found = maps.get(_SETTINGS.name)
        if found is None or found.shape != _SHAPE:
            return None
        return Map(found.fd, _SETTINGS).get(0)


def _has_rules() -> bool:
    """A flushed table still exists, and leaves all ports open."""
    with NftSocket() as kernel:
        return _FIRST_RULE in map(comment_of, kernel.rules(FAMILIES["ip"], TABLE))


def _inbound_rules(
    redirect: Redirect, subnet: IPv4Network, own: IPv4Address, ports: PortRanges
) -> Iterator[nft.Rule]:
    """No allow rule applies on docker_gwbridge, so only the host may connect there, and only to ``ports``.

    Without Docker's ``enable_icc=false``, the containers of swarm overlays in that ``subnet`` could too.
    """
    to_published = match(field("ip", "daddr"), str(IPv4Address(redirect.address)))
    source = field("ip", "saddr")
    from_neighbour = [match(source, prefix(subnet)), match(source, str(IPv4Address(redirect.gateway)), "!=")]
    yield _PREROUTING.name, _FIRST_RULE, [to_published, *from_neighbour, DROP]
    dnat = {"dnat": {"family": "ip", "addr": str(own)}}
    for protocol, first, last in ports:
        to_port = [match(meta("l4proto"), protocol), match(field("th", "dport"), {"range": [first, last]})]
        yield _PREROUTING.name, "Docker's ports", [to_published, *to_port, dnat]
    yield _PREROUTING.name, "other ports", [to_published, DROP]
    yield _PREROUTING.name, "other addresses and groups", [match(meta("iif"), redirect.gwbridge_if), DROP]


def _translate(redirect: Redirect, subnet: IPv4Network, endpoint: Endpoint, ports: PortRanges) -> None:
    """Let sockets see only the tulle address, and local clients as the network's gateway, as on a bridge."""
    own = endpoint.addresses[0].ip
    rules = list(_inbound_rules(redirect, subnet, own, ports))
    if (host_address := endpoint.network.host_address) is not None:
        from_host = match(field("ip", "saddr"), str(IPv4Address(redirect.gateway)))
        snat = {"snat": {"family": "ip", "addr": str(host_address)}}
        rules.append((_INPUT.name, "local clients", [from_host, snat]))
    # After a deletion, the kernel waits for an RCU grace period, and with it the container's start.
    removal = nft.removal(TABLE, "ip") if nft.exists(TABLE, "ip") else []
    contents = nft.contents(TABLE, [_PREROUTING, _INPUT], rules, family="ip")
    nft.apply_here([*removal, nft.table("add", TABLE, "ip"), *contents])
