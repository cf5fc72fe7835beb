"""Parses and formats the addresses of peers.

An IPv6 address has many spellings, but one canonical form here: the shortest, in lower case, with a zone only
if it is link-local (``fe80::7%eth0``). An IPv4-mapped address becomes the IPv4 address.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address

from tulle.errors import UserError

Address = tuple[str, int]
"""IP address and port."""

_BROADCAST = IPv4Address("255.255.255.255")
_LABEL = r"[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST = re.compile(rf"(?=.{{1,253}}\Z){_LABEL}(?:\.{_LABEL})*\.?\Z")
_PORT = re.compile(r"[0-9]{1,5}\Z")
_ZONE = re.compile(r"[A-Za-z0-9_.@+-]{1,15}\Z")
"""The zone of an IPv6 address, which must be an interface name. Python's ``ipaddress`` accepts any text
there, even line breaks."""
_LIKE_A_PORT = re.compile(r"[^\[].*[^:]:6783\Z")
"""An IPv6 address without brackets whose last group looks like the mesh port: ``2001:db8::7:6783``."""


@dataclass(frozen=True, slots=True)
class Target:
    """A peer address as an operator writes it. ``port`` is None if it was not given."""

    text: str
    host: str
    port: int | None

    @property
    def is_literal(self) -> bool:
        """Whether the host is an IP address, not a name."""
        return parse_ip_address(self.host) is not None


def parse_target(text: str) -> Target:
    """Parse ``HOST``, ``HOST:PORT``, ``IPV6``, ``[IPV6]:PORT`` or ``IPV6#PORT``. Raises UserError."""
    text = text.strip()
    host, port = split_port(text)
    ip = parse_ip_address(host)
    has_valid_host = _is_dns_name(host) if ip is None else not ip.is_unspecified
    has_valid_port = port is None or _is_port(port)
    if not (has_valid_host and has_valid_port):
        raise UserError(
            f"{text[:80]!r} is not a peer; write its address or name, like 10.0.0.7, host2:6783 or"
            " [2001:db8::7]:6783"
        )
    if isinstance(ip, IPv6Address) and _LIKE_A_PORT.match(text):
        raise UserError(
            f"{text!r} is an IPv6 address as a whole; write [{text.removesuffix(':6783')}]:6783 if 6783 is"
            f" the port, or else [{text}]"
        )
    if isinstance(ip, IPv6Address) and ip.is_link_local and not ip.scope_id:
        raise UserError(f"{text!r} exists on every interface; add the name of one, like {ip}%eth0")
    return Target(text, str(ip or host), int(port) if port is not None else None)


@lru_cache(maxsize=1 << 14)  # discovery reads the same addresses after each change of the topology
def parse_address(text: str) -> Address | None:
    """Parse an IP address and port from gossip; None if it is invalid."""
    host, port = split_port(text)
    ip = parse_ip_address(host)
    if ip is None or port is None or not _is_port(port):
        return None
    return str(ip), int(port)


def parse_host_address(text: str) -> Address | None:
    """Like ``parse_address``, but only for unicast addresses that can belong to another host."""
    address = parse_address(text)
    ip = None if address is None else ip_address(without_zone(address[0]))
    if ip is None or ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_multicast:
        return None
    return None if ip == _BROADCAST else address


def format_address(address: Address) -> str:
    """``192.0.2.7:6783`` or ``[2001:db8::7]:6783``."""
    ip, port = address
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


def encode_address(address: Address) -> str:
    """The address for gossip and storage: ``192.0.2.7:6783`` or ``2001:db8::7#6783``.

    IPv6 addresses do not get the usual brackets, because versions that connect only over IPv4 would dial such
    an address in vain. They ignore the form with ``#``. Weave Net would dial even that form if it belongs to
    an outbound connection, so it is told that all IPv6 connections are inbound (``without_dials_over_ipv6``).
    """
    ip, port = address
    return f"{ip}#{port}" if ":" in ip else f"{ip}:{port}"


def is_encoded_ipv6(text: str) -> bool:
    """Whether ``encode_address`` made this text from an IPv6 address."""
    return "#" in text


def split_port(text: str) -> tuple[str, str | None]:
    """Split an address into host and port, without checking them. The port is None if there is none."""
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            return text, None
        return host, rest[1:] if rest else None
    if text.count(":") > 1:
        host, mark, port = text.partition("#")
        return host, port if mark else None
    host, colon, port = text.partition(":")
    return host, port if colon else None


def is_ipv6(ip: str) -> bool:
    return ":" in ip


def without_zone(ip: str) -> str:
    """The address without the name of an interface, which has a meaning only on this host."""
    return ip.partition("%")[0]


def source(ip: str) -> str:
    """The key under which rate limits count a sender: its IPv4 address, or the /64 prefix of its IPv6
    address."""
    return IPv6Address(ip).packed[:8].hex() if ":" in ip else ip


def parse_ip_address(text: str) -> IPv4Address | IPv6Address | None:
    """The address in canonical form; None if it is invalid."""
    try:
        address = ip_address(text)
    except ValueError:
        return None
    if isinstance(address, IPv4Address):
        return address
    if address.scope_id is not None and not _ZONE.match(address.scope_id):
        return None
    plain = address if address.is_link_local else IPv6Address(int(address))
    return address.ipv4_mapped or plain


def _is_dns_name(host: str) -> bool:
    """Only digits and dots, as in ``10.0.0.256``, do not count as a name."""
    return _HOST.match(host) is not None and not host.replace(".", "").isdigit()


def _is_port(text: str) -> bool:
    return _PORT.match(text) is not None and 0 < int(text) < 1 << 16


def listening_addresses(host: str | None, own: list[str]) -> list[str]:
    """Where a daemon with this ``--host`` accepts peers. ``own``: the host's addresses to choose from."""
    if not host or host == "::":
        return own
    if host == "0.0.0.0":
        return [address for address in own if not is_ipv6(address)]
    return [host]
