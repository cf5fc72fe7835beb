"""Checks that this host has the IP addresses that its options specify, such as ``--host`` or ``--http-addr``.

Listeners bind even if their address is missing, and work as soon as it appears. So a renumbered host, or a
VPN that starts late, does not keep the daemon from starting; ``status`` reports the missing address.

A new address must exist at the start, because it may be a typo. To tell which addresses are new, each
successful start saves its addresses in the state file.
"""

from collections.abc import Sequence
from ipaddress import ip_address

import msgspec

from tulle.api.listen import TcpAddress
from tulle.config.options import LaunchOptions, closed_listeners
from tulle.daemon.state.saved_targets import has_run
from tulle.errors import UserError
from tulle.events import Save
from tulle.host.netlink.host_addresses import all_addresses
from tulle.host.sockets.socket_addresses import is_own_address
from tulle.host.state.store import Record
from tulle.node.records import saved_values
from tulle.problems import Code, Problem
from tulle.text import some_of

KEY = "listen-addresses"


def refuse_mistyped_addresses(options: LaunchOptions, records: Sequence[Record]) -> None:
    """Raise UserError if an option has a new address that this host lacks."""
    saved = next(saved_values(records, "daemon", KEY), None)
    if saved is None and has_run(records):
        return  # without the record, the previous daemon may have used any of them
    used = msgspec.json.decode(saved or b"[]", type=list[tuple[str, str]])
    for flag, address in _missing(options):
        if (flag, address) not in used:
            raise UserError(
                f"cannot listen on {address}: this host has no such address; choose another with --{flag}",
                409,
            )


def listen_addresses_record(options: LaunchOptions) -> Save:
    """The record of the addresses in these options.

    Save it only after a successful start: if the start fails, ``tulle set`` restores the previous options.
    """
    return Save("daemon", KEY, msgspec.json.encode(_addresses(options)))


def missing_addresses(options: LaunchOptions, peers: tuple[str, ...] = ()) -> list[Problem]:
    """A problem for each option that specifies an address which this host lacks now.

    ``peers``: the peer IDs of the other hosts. If the address of ``--host`` is missing, the problem lists
    them, because it explains why they are unreachable.
    """
    return _without_published_address(options) + [
        Problem(
            Code.HOST_ADDRESS_MISSING if flag == "host" else Code.SETTING_UNAPPLIED,
            f"--{flag} is unreachable: this host has no address {address}",
            f"restore the address, give the option a current address, or run `tulle set --unset {flag}`",
            hosts=peers if flag == "host" else (),
        )
        for flag, address in _missing(options)
    ]


def closed_http_listener(options: LaunchOptions) -> list[Problem]:
    """A problem if the daemon has not opened ``--http-addr``, because any client would gain root access.

    The Docker API proxy reports its own closed listeners.
    """
    return [
        Problem(Code.LISTENER_CLOSED, "--http-addr is closed", closed.text)
        for closed in closed_listeners(options)
        if closed.flag == "http_addr"
    ]


def _without_published_address(options: LaunchOptions) -> list[Problem]:
    """A problem if this host has no address in ``--published-addresses``.

    That can happen without a typo: a new host inherits the option, which may list only other hosts.
    """
    subnets = options.published_addresses
    if not subnets or any(subnet.is_loopback for subnet in subnets):
        return []
    if any(address in subnet for address in all_addresses() for subnet in subnets):
        return []
    return [
        Problem(
            Code.PORTS_LOOPBACK_ONLY,
            "published ports open only on 127.0.0.1, because this host has no address in"
            f" --published-addresses ({some_of([str(subnet) for subnet in subnets])})",
            "to open them, run `tulle set --published-addresses ADDRESS`",
        )
    ]


def _missing(options: LaunchOptions) -> list[tuple[str, str]]:
    return [(flag, address) for flag, address in _addresses(options) if not is_own_address(address)]


def _addresses(options: LaunchOptions) -> list[tuple[str, str]]:
    """The flag and the IP address of each listener that is bound to a single address."""
    listeners = [
        ("host", TcpAddress(ip_address(options.host or "::"), options.port)),
        ("dns-listen-address", options.dns_listen_address),
        ("http-addr", options.http_addr),
        ("status-addr", options.status_addr),
        ("metrics-addr", options.metrics_addr),
        *(("proxy-listen", address) for address in options.proxy_listen),
    ]
    return [
        (flag, str(address.host))
        for flag, address in listeners
        if isinstance(address, TcpAddress) and not address.host.is_unspecified
    ]
