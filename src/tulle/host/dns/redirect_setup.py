"""Installs the redirection of DNS queries in a container, and removes it.

All functions work in the network namespace of the calling thread and raise OSError. Besides the nftables
rules (``redirect_rules``), a container needs routes (``redirect_routes``).

The *scope* says which of a container's queries are redirected (``redirect_rules``). The *passthrough* is the
rules that let queries for external names skip the daemon; an eBPF program recognizes these names
(``suffix_filter``). *Probes* are the daemon's own test queries from inside a container
(``container_probes``).

Empty nftables tables in the container serve as flags, which the next daemon can still read.
"""

import enum
import errno
import hashlib
import logging
from functools import cache
from ipaddress import IPv4Address, IPv6Address

from tulle.host.concurrency import failures
from tulle.host.dns import redirect_routes, redirect_rules, suffix_filter
from tulle.host.dns.redirect_routes import Interface
from tulle.host.dns.redirect_rules import TABLE, PassTo, Scope
from tulle.host.netlink import sysctl
from tulle.host.nftables import nft
from tulle.host.nftables.nfnetlink import Message
from tulle.problems import Code

log = logging.getLogger(__name__)

_CREATE = nft.encode([nft.table("create", TABLE)])
_REMOVE = nft.encode(nft.removal(TABLE))
_REPLACE = [*_REMOVE, *nft.encode([nft.table("add", TABLE)])]

_ROUTE_LOCALNET = "ipv4/conf/all/route_localnet"
"""The sysctl that lets packets with loopback addresses use other interfaces. Queries to a resolver on the
loopback need it to be redirected.
"""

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


def install(
    resolver: IPv4Address, interface: Interface | None, scope: Scope | None = None, program: int = -1
) -> None:
    """Redirect the DNS queries in ``scope`` (None: not known yet) to ``resolver``, the host's DNS server.
    Does nothing after ``refuse``.

    Queries without a route leave by ``interface``. It is None for Docker's networks: there, all queries are
    for a resolver inside the container. ``program``: the descriptor of the passthrough's eBPF program; -1
    without eBPF.

    A kernel without xt_bpf gets the rules without the passthrough. A kernel without conntrack zones gets
    neither the zones nor the passthrough, which needs one.
    """
    tables = nft.table_names()
    if _REFUSED in tables:
        return
    link_local = None  # the container's source address for queries over IPv6; None: IPv6 is not redirected
    if interface is not None:
        try:
            link_local = redirect_routes.prepare_ipv6(interface)
        except OSError as error:  # for example while the interface is down
            log.info("DNS queries of a container over IPv6 are not redirected: %s", error.strerror)
    is_first_install = TABLE not in tables
    # One transaction has three parts: an empty table, the rules, and the settings of this container.
    empty_table = _CREATE if is_first_install else _REPLACE  # replacing it takes longer
    settings = redirect_rules.scope(scope) if scope is not None else []
    if _SUSPENDED in tables:
        settings += redirect_rules.suspension(is_suspended=True)
    try:
        rules = redirect_rules.rules(resolver, link_local)
        _send_with_passthrough([*empty_table, *rules, *settings], scope, program)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:  # that error means that the kernel has no conntrack zones
            raise
        nft.send([*empty_table, *redirect_rules.rules(resolver, link_local, zones=False), *settings])
        _report_missing_zones()
    if is_first_install and sysctl.read(_ROUTE_LOCALNET) == "1":  # later, tulle itself has turned it on
        nft.apply_here([nft.table("add", _LOCALNET_BEFORE, "ip")])
    sysctl.assign(_ROUTE_LOCALNET, "1")
    if interface is not None:
        redirect_routes.add_last_resort(interface.name, with_ipv6=link_local is not None)


def _report_missing_zones() -> None:
    effect = "a few lookups of other hosts' containers may fail"
    cause = "this kernel lacks CONFIG_NF_CONNTRACK_ZONES"
    failures.report(
        "conntrack zones", Code.DNS_KERNEL_LIMITED, effect, cause, "use a kernel with that option"
    )


def set_scope(scope: Scope, program: int) -> None:
    """Change the ``scope`` of ``install``, if the container has the rules."""
    if nft.exists(TABLE):
        _send_with_passthrough(redirect_rules.scope(scope), scope, program)


def _send_with_passthrough(changes: list[Message], scope: Scope | None, program: int) -> None:
    """Send these changes, in one transaction with the scope's passthrough if that is possible."""
    if scope is None:
        nft.send(changes)
        return
    was_accepted = _try_send(changes, scope.passthrough, program)
    if not was_accepted:
        # Retry without the passthrough. If that raises too, the cause was not a missing xt_bpf.
        nft.send([*changes, *redirect_rules.passthrough(PassTo.NONE, program)])
        _report_missing_match()
    elif scope.passthrough.needs_filter:  # the rules with xt_bpf work
        failures.resolved(Code.DNS_PASSTHROUGH_OFF)


def _try_send(changes: list[Message], servers: PassTo, program: int) -> bool:
    """Send the changes with the passthrough. Returns False if the kernel does not support its rules.

    ``servers``: to which DNS servers the queries for external names may pass.
    """
    try:
        if servers.needs_filter:  # some queries pass, so the rules run the eBPF program, with xt_bpf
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
    """Make the kernel load the module xt_bpf, by creating and removing a table that uses it.

    The kernel loads it on demand for a table of the family ``ip``, but not for tulle's, which is ``inet``.
    """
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
    """Turn ``route_localnet`` on again, for example after a hardening script has turned it off.

    Call this only in a container that has the rules: they drop the packets that make the setting unsafe.
    """
    if sysctl.read(_ROUTE_LOCALNET) == "0":
        sysctl.assign(_ROUTE_LOCALNET, "1")


def suspend(is_suspended: bool) -> State:
    """Redirect only probes, or all queries again."""
    marker = [nft.table("add", _SUSPENDED)] if is_suspended else nft.removal(_SUSPENDED)
    nft.send([*redirect_rules.suspension(is_suspended), *nft.encode(marker)])
    return State.SUSPENDED if is_suspended else State.ACTIVE


def fingerprint(resolver: IPv4Address) -> str:
    """A text that changes with what ``install`` adds to containers. A daemon with another fingerprint than
    its predecessor reinstalls all redirections."""
    rules = redirect_rules.rules(resolver, IPv6Address("fe80::1"))  # stands for any container's address
    routes = redirect_routes.description()
    return hashlib.sha256(repr((rules, routes)).encode()).hexdigest()[:16]


def remove() -> None:
    """Remove the rules and routes, and restore ``route_localnet``. The flag of ``refuse`` stays."""
    tables = nft.table_names()
    # A missing table alone does not show that ``install`` never ran: another process may have removed it.
    was_never_installed = _REFUSED in tables and TABLE not in tables
    if _LOCALNET_BEFORE in tables:  # the setting is the user's, and stays on
        nft.apply_here([nft.table("delete", _LOCALNET_BEFORE, "ip")])
    elif not was_never_installed:
        sysctl.assign(_ROUTE_LOCALNET, "0")
    nft.send([*_REMOVE, *nft.encode(nft.removal(_SUSPENDED))])
    redirect_routes.remove()


def refuse() -> None:
    """Redirect nothing in this container, now and later."""
    if _REFUSED not in nft.table_names():
        nft.apply_here([nft.table("create", _REFUSED, "ip")])
    remove()


def allow() -> None:
    """Undo ``refuse``."""
    if _REFUSED in nft.table_names():
        nft.apply_here([nft.table("delete", _REFUSED, "ip")])
