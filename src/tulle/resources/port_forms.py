"""Checks the ranges and addresses of published ports, whether a user or another host specifies them."""

from ipaddress import IPv6Address, ip_address

from tulle.errors import UserError

MAX_PORT = 65535
MAX_SHIFTED = 1024
"""Ports in a range that forwards to other port numbers. The kernel needs an entry for each."""


def check_range(first: int, target: int, size: int) -> None:
    """Raise UserError unless ``size`` ports from ``first`` can forward to the ports from ``target``."""
    if min(first, target, size) < 1 or max(first, target) + size - 1 > MAX_PORT:
        raise UserError(f"ports go from 1 to {MAX_PORT}; write a range like 10000-10100")
    if first != target and size > MAX_SHIFTED:
        raise UserError(
            f"range too long to change its port numbers ({size} ports, limit {MAX_SHIFTED}); use the same"
            " numbers in the container"
        )


def parse_listen_address(text: str) -> str:
    """The shortest form of an address at which a port can be published. Raises UserError."""
    try:
        address = ip_address(text)
    except ValueError:
        raise UserError(f"{text[:45]!r} is no IP address; write a port like 127.0.0.1:8080:80") from None
    is_unrouted = isinstance(address, IPv6Address) and (
        address.is_loopback or address.is_link_local or address.scope_id or address.ipv4_mapped
    )
    if address.is_multicast or is_unrouted:
        raise UserError(f"no port can be published at {text[:45]}; use 127.0.0.1 or a routable address")
    return str(address)
