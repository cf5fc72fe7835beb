"""Lets a Docker container see the clients of its ``ports`` at its tulle address and interface.

Docker publishes ports only through a second interface on ``docker_gwbridge``, which gets the default route.
The *redirect* changes that inside the container:

- The default route moves to the tulle interface.
- An eBPF program hands arriving packets to the tulle interface, and a DNAT rule gives them that interface's
  address (``port_redirect_rules``). A second program hands the replies back (``port_replies``).
- Applications do not see the second interface's address (``hidden_address``), and cannot use that interface
  for anything else (``gwbridge_guard``).

The moved default route keeps Docker's gateway and has no metric, for two reasons. A VPN client in the
container can replace it as on a bridge, so that no fallback route remains. And Docker can still delete it
when it connects the container to a bridge.

``set_up`` does this while a container starts, and ``reconcile`` repairs it later. Both read the container
(``port_redirect_observe``), and apply the steps that ``port_redirect_plan`` chooses. They pass these values:

- ``access``: netlink sockets on the host and ``inside`` the container, and the container's eBPF programs.
- ``container``: its interface on docker_gwbridge, and its tulle ``links``. The first link serves the ports.
- ``sandbox``: the container's current routes, programs and rules, which the plan compares with ``wanted``.
- ``wanted.redirect``: the settings of the eBPF programs; None if the container has no working interface on
  docker_gwbridge, or no tulle interface.

The host keeps Docker's own rules and proxies. Nothing here needs the daemon or outlives the container.
"""

from collections.abc import Sequence
from contextlib import closing
from ipaddress import IPv4Address

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.concurrency import failures
from tulle.host.containers import gwbridge_guard, port_redirect_rules
from tulle.host.containers import port_redirect_observe as observe
from tulle.host.containers.gwbridge_guard import Guard
from tulle.host.containers.hidden_address import find_gwbridge_link
from tulle.host.containers.port_redirect_observe import Access, Container, TulleLink
from tulle.host.containers.port_redirect_plan import Action, ChangeRoutes, MarkAsSetUp, Reveal, Wanted, plan
from tulle.host.containers.reply_exemptions import TABLE, exempt_replies
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.conntrack import forget_udp_to
from tulle.host.netlink.qdiscs import NO_QDISC
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.networks.endpoints import Endpoint
from tulle.networks.mac_address import mac_bytes
from tulle.networks.port_ranges import PortRanges
from tulle.problems import Code

_VISIBLE_ADDRESS = "visible address"  # a key for ``failures``
_OFF, _LOOSE = "0", "2"  # values of ``rp_filter``


class NotRedirected(Exception):
    """A container is on docker_gwbridge, but ``set_up`` has not run in it."""


Served = dict[str, IPv4Address]
"""At most one entry. Its key is the host-side veth of the tulle interface that serves the ports, and its
value the container's address on docker_gwbridge."""


def set_up(
    endpoints: Sequence[Endpoint], ports: PortRanges, resolver: IPv4Address, bridge_mac: str, guard: bool
) -> Served | None:
    """Install the redirect in a container that Docker is starting or connecting to a network.

    This first waits for Docker's default route, and returns None if Docker does not finish in time.
    ``resolver``: the address to which Docker adds a route on each tulle interface. The other arguments and
    the errors are as for ``reconcile``. The caller must call ``forget_early_clients`` afterwards.
    """
    with observe.entered(endpoints) as access:
        access.programs()  # loading them is the slowest step, so do it while Docker is still busy
        if not observe.wait_for_docker(access, resolver):
            return None
        container = observe.read_container(access)
        redirect = observe.wanted_redirect(access, container)
        wanted = Wanted(redirect, bridge_mac, hide=True, guard=guard, is_starting=True)
        return _reconcile(access, container, wanted, ports)


def reconcile(
    endpoints: Sequence[Endpoint], ports: PortRanges, bridge_mac: str, hide: bool, guard: bool
) -> Served | None:
    """Adapt the redirect to changes of a container's networks, and restore parts that were removed.

    - ``endpoints``: the container's endpoints that can have the default route, best first.
    - ``ports``: the container's side of its published ports.
    - ``bridge_mac``: the MAC address of tulle's bridge on the host.
    - ``hide``: whether to hide its address on docker_gwbridge.
    - ``guard``: whether to restrict that interface to replies. False if a swarm overlay needs it too.

    Returns None if the container has no redirect and needs none. Call this in a new thread. Raises OSError,
    UserError, BpfUnavailable and NotRedirected.
    """
    with observe.entered(endpoints) as access:
        container = observe.read_container(access)
        redirect = observe.wanted_redirect(access, container)
        # Either program shows that ``set_up`` has run. Another tool may have removed the reply programs from
        # the host-side veths, so also look at the interface on docker_gwbridge.
        was_set_up = container.has_reply_program or (
            redirect and filters.attached(redirect.gwbridge_if, Direction.INGRESS)
        )
        if was_set_up:
            return _reconcile(access, container, Wanted(redirect, bridge_mac, hide, guard), ports)
        if redirect is None:
            return None
        raise NotRedirected("it was started without eBPF, or while the daemon stopped")


def remove(former: Endpoint) -> None:
    """Undo the redirect in a container that has left its last endpoint. Raises OSError, UserError."""
    with observe.entered([former]) as access:
        # Remove the rules even if the interface on docker_gwbridge is gone: a new one may get its address.
        nft.apply_here([*nft.removal(TABLE, "ip"), *nft.removal(TABLE, "inet")])
        link = find_gwbridge_link(access.host, access.inside)
        # The installed program's settings; None if the container has no redirect.
        redirect = observe.settings_of(filters.attached(link.ifindex, Direction.INGRESS)) if link else None
        if link is None or redirect is None:
            return
        with access.on_host():
            gwbridge_guard.reconcile(redirect.gwbridge_veth, None, access.programs)
        link.reveal(access.inside)
        link.detach_arp_programs()
        # The default route may have left with the tulle link.
        if not any(route.is_default for route in observe.main_routes(access)):
            access.inside.send([netlink.main_default_route(link.ifindex, link.gateway)])
        filters.detach(link.ifindex, Direction.INGRESS, filters.HANDLE)


def forget_early_clients(endpoint: Endpoint, on_gwbridge: IPv4Address) -> None:
    """Delete the conntrack entries of UDP clients that arrived before the DNAT rule existed.

    Such a client would bypass the rule for as long as it keeps sending. This walks the kernel's whole
    conntrack table, so a container's start must not wait for it. The calling thread is in the container.
    """
    forget_udp_to(on_gwbridge, unless_translated_to=endpoint.addresses[0].ip)


def _reconcile(access: Access, container: Container, wanted: Wanted, ports: PortRanges) -> Served:
    """Read the container's state, and apply the steps of the plan.

    The result is empty if no redirect is wanted. It is also empty while the redirect cannot move yet from a
    disconnected tulle interface to another (``Sandbox.must_wait``).
    """
    for link in container.links:
        has_ports = wanted.redirect is not None and link is container.links[0]  # only the first serves them
        _check_qdisc(access.inside, link, has_ports)
        if not has_ports:
            failures.resolved(_VISIBLE_ADDRESS, of=link.endpoint.veth)
    sandbox = observe.sandbox(access, container, wanted)
    for step in plan(sandbox, wanted):
        match step:
            case ChangeRoutes(requests):
                access.inside.send(requests)
            case MarkAsSetUp(index):  # ``reconcile`` takes a reply program as proof that ``set_up`` has run
                hook = next(link.replies for link in container.links if link.ifindex == index)
                hook.attach(access.programs())
            case Action.REMOVE_DNAT:
                port_redirect_rules.remove()
            case _:
                _apply_to_redirect(access, container, step, wanted, ports)
    if wanted.redirect is None or sandbox.must_wait:
        return {}
    return {container.links[0].endpoint.veth: IPv4Address(wanted.redirect.address)}


def _apply_to_redirect(
    access: Access, container: Container, step: Action | Reveal, wanted: Wanted, ports: PortRanges
) -> None:
    """Apply one of the steps that are planned only while a redirect is wanted."""
    redirect, gwbridge, endpoint = wanted.redirect, container.gwbridge, container.links[0].endpoint
    assert redirect is not None
    assert gwbridge is not None
    match step:
        case Action.DISABLE_RP_FILTER | Action.LOOSEN_RP_FILTER:
            mode = _OFF if step is Action.DISABLE_RP_FILTER else _LOOSE
            sysctl.write({f"ipv4/conf/{interfaces.name_of(gwbridge.ifindex)}/rp_filter": mode})
        case Action.ATTACH_REPLY_PROGRAMS:
            with closing(access.programs().map(observe.SETTINGS)) as settings:
                settings.set(0, redirect)  # the map from which the programs read their settings
            for link in container.links:
                link.replies.attach(access.programs())
        case Action.ATTACH_REQUEST_PROGRAM:
            filters.attach(gwbridge.ifindex, Direction.INGRESS, access.programs().program("tulle_ports_in"))
        case Action.ATTACH_ARP_PROGRAMS:
            gwbridge.attach_arp_programs(access.programs())
        case Action.UPDATE_GUARD:
            macs = mac_bytes(gwbridge.link.mac), mac_bytes(gwbridge.bridge_mac)
            guard = Guard(*macs, redirect.address) if wanted.guard else None
            with access.on_host():
                gwbridge_guard.reconcile(redirect.gwbridge_veth, guard, access.programs)
        case Action.RESTRICT_IPV6_ROUTE:
            gwbridge_guard.restrict_ipv6_route(access.inside, gwbridge.ifindex, ports)
        case Action.EXEMPT_REPLIES:
            exempt_replies(access.inside, ports)
        case Action.HIDE:
            gwbridge.hide(access.inside)
            failures.resolved(_VISIBLE_ADDRESS, of=endpoint.veth)
        case Reveal(cause, remedy):
            gwbridge.reveal(access.inside)
            own, second = endpoint.addresses[0].ip, gwbridge.address.ip
            effect = f"the container at {own} sees its second address {second}"
            remedy = f"if it announces that address to other containers, {remedy}"
            failures.report(_VISIBLE_ADDRESS, Code.SETTING_IGNORED, effect, cause, remedy, of=endpoint.veth)
        case Action.WRITE_DNAT:
            port_redirect_rules.write(redirect, gwbridge.address.network, endpoint, ports)
        case Action.FORGET_EARLY_CLIENTS:
            forget_early_clients(endpoint, gwbridge.address.ip)
        case Action.VERIFY_REPLIES:
            for link in container.links:
                link.replies.verify()


def _check_qdisc(inside: Rtnl, link: TulleLink, has_ports: bool) -> None:
    """Report a qdisc, such as a rate limit, that the replies bypass.

    That happens if the reply program runs in the container, where it gets the packets before the qdisc does.
    """
    endpoint = link.endpoint
    is_bypassed = has_ports and not link.replies.is_on_host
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
