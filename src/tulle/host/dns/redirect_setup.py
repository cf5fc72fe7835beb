"""Installs the redirection of DNS queries in a container, and removes it.

All functions work in the network namespace of the calling thread and raise OSError. Besides the nftables
rules, a container needs routes: only a packet that has a route can be redirected.

Empty marker tables keep a container's state across daemons. The *passthrough* is the rules that let queries
for external names skip the daemon; an eBPF program recognizes these names (``suffix_filter``).
"""

import enum
import errno
import hashlib
import logging
import os
import socket
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path

import msgspec

from tulle.host.concurrency import failures
from tulle.host.dns import redirect_rules, suffix_filter
from tulle.host.dns.redirect_rules import MARK, NO_ROUTE, TABLE, PassTo, Scope
from tulle.host.dns.resolv_conf import read
from tulle.host.netlink import requests as netlink
from tulle.host.netlink import sysctl
from tulle.host.netlink.keywords import RuleKeywords
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.netlink.rule_requests import TO_TABLE, UNREACHABLE, rule_request
from tulle.host.nftables import nft
from tulle.host.nftables.nfnetlink import Message
from tulle.networks.ipv6 import link_local_address
from tulle.problems import Code

log = logging.getLogger(__name__)

_EVERYTHING: dict[int, IPv4Network | IPv6Network] = {
    socket.AF_INET: IPv4Network("0.0.0.0/0"),
    socket.AF_INET6: IPv6Network("::/0"),
}
_LAST_RESORT_TABLE = 6783
_UNCHANGED = frozenset({errno.EEXIST, errno.ENOENT, errno.ESRCH, errno.EAFNOSUPPORT})
"""Netlink errors to ignore: the route or rule is already as wanted, or the kernel has no IPv6."""

_CREATE = nft.encode([nft.table("create", TABLE)])
_REMOVE = nft.encode(nft.removal(TABLE))
_REPLACE = [*_REMOVE, *nft.encode([nft.table("add", TABLE)])]

_ROUTE_LOCALNET = "ipv4/conf/all/route_localnet"
"""Whether packets of 127.0.0.1 may use other interfaces than the loopback."""

_REFUSED = "tulle-dns-off"
"""A table that marks containers whose queries the user does not want redirected."""

_LOCALNET_BEFORE = "tulle-dns-localnet"
"""A table that marks containers in which ``route_localnet`` was on before, and has to stay on."""

_SUSPENDED = "tulle-dns-suspended"
"""A table that marks containers which do not reach the host's server. It outlives a change of rules."""


class State(enum.Enum):
    ACTIVE = enum.auto()
    SUSPENDED = enum.auto()  # the container does not reach the host's server, so only probes are redirected
    REFUSED = enum.auto()  # the user wants no redirection
    MISSING = enum.auto()  # the container lacks the rules


class Interface(msgspec.Struct, frozen=True):
    """A container's interface on the network.

    ``bridge_mac`` is the MAC address of the host's bridge. ``resolv_conf`` is the container's file, if it is
    known.
    """

    name: str
    mac: str
    bridge_mac: str
    resolv_conf: Path | None = None


def install(
    resolver: IPv4Address, interface: Interface | None, scope: Scope | None = None, program: int = -1
) -> None:
    """Redirect the DNS queries in ``scope`` (None: not known yet) to ``resolver``, except after ``refuse``.

    Queries without a route leave by ``interface``. It is None for Docker's networks: there, all queries are
    for a resolver inside the container. ``program``: the descriptor of the passthrough's eBPF program.
    """
    tables = nft.table_names()
    if _REFUSED in tables:
        return
    link_local = None
    if interface is not None:
        try:
            link_local = _prepare_ipv6(interface)
        except OSError as error:  # for example while the interface is down
            log.info("DNS queries of a container over IPv6 are not redirected: %s", error.strerror)
    table = _REPLACE if TABLE in tables else _CREATE  # replacing it takes longer
    changes = redirect_rules.scope(scope) if scope is not None else []
    if _SUSPENDED in tables:
        changes += redirect_rules.suspension(True)
    try:
        _send([*table, *redirect_rules.rules(resolver, link_local), *changes], scope, program)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:  # that error means that the kernel has no conntrack zones
            raise
        nft.send([*table, *redirect_rules.rules(resolver, link_local, zones=False), *changes])
        _report_missing_zones()
    if TABLE not in tables and sysctl.read(_ROUTE_LOCALNET) == "1":
        nft.apply_here([nft.table("add", _LOCALNET_BEFORE, "ip")])
    sysctl.assign(_ROUTE_LOCALNET, "1")
    if interface is not None:
        _add_last_resort_routes(interface.name, [socket.AF_INET, *([socket.AF_INET6] if link_local else [])])


def _report_missing_zones() -> None:
    effect = "a few lookups of other hosts' containers may fail"
    cause = "this kernel lacks CONFIG_NF_CONNTRACK_ZONES"
    failures.report(
        "conntrack zones", Code.DNS_KERNEL_LIMITED, effect, cause, "use a kernel with that option"
    )


def set_scope(scope: Scope, program: int) -> None:
    """Change the ``scope`` of ``install``, if the container has the rules."""
    if nft.exists(TABLE):
        _send(redirect_rules.scope(scope), scope, program)


def _send(changes: list[Message], scope: Scope | None, program: int) -> None:
    """Send these changes, in one transaction with the scope's passthrough if that is possible."""
    if scope is None:
        nft.send(changes)
    elif _try_send(changes, scope.passthrough, program):
        if scope.passthrough.needs_filter:
            failures.resolved(Code.DNS_PASSTHROUGH_OFF)
    else:  # the kernel lacks xt_bpf; any other error is raised here
        nft.send([*changes, *redirect_rules.passthrough(PassTo.NONE, program)])
        _report_missing_match()


def _try_send(changes: list[Message], servers: PassTo, program: int) -> bool:
    try:
        if servers.needs_filter:
            _load_bpf_match(program)
        nft.send([*changes, *redirect_rules.passthrough(servers, program)])
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EOPNOTSUPP, errno.EINVAL):
            raise
        log.debug("the rules for external DNS names were refused: %s", error.strerror)
        return False
    return True


@cache
def _load_bpf_match(program: int) -> None:
    """The kernel loads the module on demand for a table of the family ``ip``, but not ``inet``."""
    name, chain = f"{TABLE}-probe", nft.Chain("probe")
    table = nft.whole_table(name, [chain], [(chain.name, "", [{"xt bpf": program}])], family="ip")
    nft.apply_here([*table, *nft.removal(name, "ip")])


def _report_missing_match() -> None:
    cause = "this kernel refuses the rule that lets them skip the daemon"
    remedy = "install the kernel modules nft_compat and xt_bpf, and restart the daemon"
    suffix_filter.report_unused(Code.DNS_PASSTHROUGH_OFF, cause, remedy)


def state() -> State:
    tables = nft.table_names()
    if _REFUSED in tables:
        return State.REFUSED
    if TABLE not in tables:
        return State.MISSING
    return State.SUSPENDED if _SUSPENDED in tables else State.ACTIVE


def restore_route_localnet() -> None:
    """Hardening scripts turn it off. Only for a container with the rules, which make the setting safe."""
    if sysctl.read(_ROUTE_LOCALNET) == "0":
        sysctl.assign(_ROUTE_LOCALNET, "1")


def suspend(is_suspended: bool) -> State:
    """Redirect only probes, or all queries again."""
    marker = [nft.table("add", _SUSPENDED)] if is_suspended else nft.removal(_SUSPENDED)
    nft.send([*redirect_rules.suspension(is_suspended), *nft.encode(marker)])
    return State.SUSPENDED if is_suspended else State.ACTIVE


def fingerprint(resolver: IPv4Address) -> str:
    """A text that changes with what ``install`` adds to containers."""
    rules = redirect_rules.rules(resolver, IPv6Address("fe80::1"))
    requests = [_loopback_route(0), *_routing_rules(0, socket.AF_INET), *_routing_rules(0, socket.AF_INET6)]
    # The stored fingerprints were made from tuples. Another text would reinstall all redirects.
    routes = [NO_ROUTE, *(replace(request, attributes=tuple(request.attributes)) for request in requests)]
    return hashlib.sha256(repr((rules, routes)).encode()).hexdigest()[:16]


def remove() -> None:
    tables = nft.table_names()
    if _LOCALNET_BEFORE in tables:
        nft.apply_here([nft.table("delete", _LOCALNET_BEFORE, "ip")])
    elif TABLE in tables or _REFUSED not in tables:  # otherwise tulle has not changed it
        sysctl.assign(_ROUTE_LOCALNET, "0")
    nft.send([*_REMOVE, *nft.encode(nft.removal(_SUSPENDED))])
    rules = [request for family in _EVERYTHING for request in _routing_rules(netlink.DELRULE, family)]
    with Rtnl() as rtnl:
        rtnl.send([*rules, _loopback_route(netlink.DELROUTE)])


def refuse() -> None:
    """Redirect nothing in this container, now and later."""
    if _REFUSED not in nft.table_names():
        nft.apply_here([nft.table("create", _REFUSED, "ip")])
    remove()


def allow() -> None:
    """Undo ``refuse``."""
    if _REFUSED in nft.table_names():
        nft.apply_here([nft.table("delete", _REFUSED, "ip")])


def _prepare_ipv6(interface: Interface) -> IPv6Address | None:
    """Make the host's DNS server reachable over IPv6, and return the container's source address for it.

    None if the container does not use IPv6. Docker turns IPv6 off on all interfaces but its own. It is turned
    on here if the container uses IPv6 on another interface, or has only IPv6 DNS servers.
    """
    settings = f"ipv6/conf/{interface.name}"
    disabled = sysctl.read(f"{settings}/disable_ipv6")
    if disabled is None:  # no IPv6 on this machine, or with this MTU
        return None
    if disabled != "0":
        if not (_uses_ipv6() or _has_only_ipv6_servers(interface.resolv_conf)):
            return None
        sysctl.write({f"{settings}/disable_ipv6": "0"})
    with Rtnl() as rtnl:
        index = socket.if_nametoindex(interface.name)
        route = netlink.on_link_route(index, IPv6Network(RESOLVER_6))
        neighbour = netlink.permanent_neighbour(index, RESOLVER_6, interface.bridge_mac)
        rtnl.send([route, neighbour, _loopback_route(netlink.NEWROUTE, index)])
    return link_local_address(interface.mac)


def _loopback_route(kind: int, link: int | None = None) -> Request:
    """Accept replies to ::1 from our interface, like ``route_localnet`` for IPv4.

    That is safe, as the kernel drops packets that arrive with this address. The metric identifies the route.
    """
    flags = netlink.CREATE | netlink.REPLACE if kind == netlink.NEWROUTE else 0
    fields = {"family": socket.AF_INET6, "dst_len": 128, "table": netlink.LOCAL_TABLE, "type": netlink.LOCAL}
    route = Request(kind, flags, fields, (), _UNCHANGED)
    return netlink.extend_route(route, destination="::1", metric=_LAST_RESORT_TABLE, link=link)


def _uses_ipv6() -> bool:
    """Whether an interface other than the loopback has an IPv6 address."""
    try:
        lines = Path("/proc/thread-self/net/if_inet6").read_text().splitlines()
    except FileNotFoundError:
        return False
    return any(line.split()[-1] != "lo" for line in lines)


def _has_only_ipv6_servers(resolv_conf: Path | None) -> bool:
    """Whether all DNS servers in a container's file have IPv6 addresses. The file can be anything."""
    if resolv_conf is None:
        return False
    try:
        return all(":" in server for server in read(resolv_conf, os.O_NOFOLLOW).servers)
    except OSError:
        return False


def _add_last_resort_routes(interface: str, families: list[int]) -> None:
    """Send DNS queries that have no other route by ``interface``."""
    index = socket.if_nametoindex(interface)
    with Rtnl() as rtnl:
        for family in families:
            route = netlink.on_link_route(index, _EVERYTHING[family], table=_LAST_RESORT_TABLE)
            if family == socket.AF_INET6 or not _add_with_loopback_source(rtnl, route):
                rtnl.send([route])
            rtnl.send(_routing_rules(netlink.NEWRULE, family))


def _add_with_loopback_source(rtnl: Rtnl, route: Request) -> bool:
    """False if the loopback is down. That is so only in bare namespaces, where no query passes through."""
    try:
        rtnl.send([netlink.extend_route(route, source=str(NO_ROUTE))])
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return False
    return True


@cache
def _routing_rules(kind: int, family: int) -> Sequence[Request]:
    """Send DNS queries to the last-resort table, after all other rules (the kernel's last is 32767).

    The first rule keeps the daemon's own queries (``MARK``) from taking that route.
    """
    dns = RuleKeywords(destination_ports="53:53", table=_LAST_RESORT_TABLE, priority=32769)
    return [
        rule_request(kind, family, UNREACHABLE, _UNCHANGED, mark=MARK, priority=32768),
        rule_request(
            kind, family, TO_TABLE, _UNCHANGED, **RuleKeywords(ip_protocol=socket.IPPROTO_UDP) | dns
        ),
        rule_request(
            kind, family, TO_TABLE, _UNCHANGED, **RuleKeywords(ip_protocol=socket.IPPROTO_TCP) | dns
        ),
    ]
