"""Parsers for the values of the daemon's flags. Each takes the user's text, and raises UserError.

``options.PARSERS`` says which flag uses which parser.
"""

import grp
import re
from ipaddress import IPv4Network, IPv6Interface, IPv6Network, ip_network

from tulle.api.listen import TcpAddress, parse_tcp
from tulle.api.validation import is_host_name, parse_boolean
from tulle.config.lists import split_list
from tulle.errors import UserError
from tulle.ipam.config import Bootstrap, Consensus, Observer, Seed
from tulle.mesh.peer_addresses import parse_ip_address, split_port
from tulle.mesh.peername import PeerName, parse_name
from tulle.networks.address_arguments import parse_subnet

_DURATION = re.compile(r"(\d{1,6}(?:\.\d{1,6})?)(ms|s|m)?\Z", re.ASCII)
_UNIT_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0}
_MAX_GROUP_ID = (1 << 32) - 2
LOG_LEVELS = ("debug", "info", "warning", "error")


def whole_number(text: str, low: int, high: int, what: str) -> int:
    """An integer from ``low`` to ``high``. ``what`` describes it in the error, such as "a port"."""
    digits = text.strip()
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 12 and low <= int(digits) <= high):
        raise UserError(f"{text!r} is not {what}; choose a whole number from {low} to {high}")
    return int(digits)


def port_ranges(text: str) -> tuple[range, ...]:
    """Ports such as ``80,443,1024-65535``; none if the text is empty."""
    ranges = []
    for word in split_list(text):
        first, _, last = word.partition("-")
        low = whole_number(first, 1, 65_535, "a port")
        ranges.append(range(low, whole_number(last or first, low, 65_535, "a port") + 1))
    return tuple(ranges)


def seconds(text: str, low: float, high: float) -> float:
    """A duration such as ``5``, ``5s``, ``500ms`` or ``1m``, in seconds from ``low`` to ``high``."""
    match = _DURATION.match(text.strip())
    value = float(match[1]) * _UNIT_SECONDS[match[2] or "s"] if match else None
    if value is None or not low <= value <= high:
        raise UserError(f"{text!r} is not a time from {low:g}s to {high:g}s; write it like 5s or 500ms")
    return value


def boolean(text: str) -> bool:
    """Like ``parse_boolean``, but empty text is false, because an environment variable may be empty."""
    return bool(text.strip()) and parse_boolean(text)


def peer_name(text: str) -> PeerName:
    """A peer ID in full or short form, also with the dashes that some systems write in MAC addresses."""
    try:
        return parse_name(text.replace("-", ":"))
    except ValueError as error:
        raise UserError(str(error)) from None


def nickname(text: str) -> str:
    """The host name that tables and messages show."""
    if not text.strip() or len(text) > 128 or not text.isprintable():
        raise UserError(f"{text[:40]!r} is not a nickname; use 1 to 128 printable characters")
    return text


def domain(text: str) -> str:
    """A DNS domain, returned in lower case and with its final dot."""
    name = text.strip().strip(".").lower()
    if len(name) > 200 or not is_host_name(name):
        raise UserError(f"{text[:60]!r} is not a domain; write it like tulle.internal")
    return name + "."


def allocation_range(text: str) -> IPv4Network:
    """The address range of the cluster: /8 to /29."""
    network = parse_subnet(text)
    if not 8 <= network.prefixlen <= 29:
        raise UserError(f"{text!r} is too {'large' if network.prefixlen < 8 else 'small'}; use /8 to /29")
    if network.is_multicast or network.is_loopback or network.network_address.is_unspecified:
        raise UserError(f"{text!r} holds addresses that hosts cannot have; use a private range")
    return network


def bootstrap(text: str) -> Bootstrap:
    """The IPAM bootstrap mode: ``consensus[=N] | seed=NAME,... | observer``."""
    mode, equals, value = text.partition("=")
    if mode == "consensus":
        return Consensus(whole_number(value, 1, 10_000, "a number of peers") if equals else None)
    if mode == "observer" and not equals:
        return Observer()
    if mode == "seed" and value:
        peers = tuple(peer_name(part.strip()) for part in value.split(","))
        if len(set(peers)) != len(peers):
            raise UserError(f"{text!r} names a peer twice")
        return Seed(peers)
    raise UserError(
        f"{text!r} is not an IPAM bootstrap mode; use consensus, consensus=3, seed=NAME,NAME or observer"
    )


def host_address(text: str) -> str:
    """An IPv4 or IPv6 address without a port, in its canonical form."""
    host, port = split_port(text)
    ip = parse_ip_address(host)
    if ip is None or port is not None:
        raise UserError(f"{text!r} is not an IP address; write it like 10.2.1.1 or 2001:db8::7")
    return str(ip)


def subnets(text: str) -> tuple[IPv4Network | IPv6Network, ...]:
    """A list of IPv4 and IPv6 subnets."""
    return tuple(_ipv6_subnet(part) if ":" in part else parse_subnet(part) for part in split_list(text))


def addresses_or_subnets(text: str) -> tuple[IPv4Network | IPv6Network, ...]:
    """Like ``subnets``, but single addresses are accepted too."""
    try:
        if "%" in text:  # an IPv6 zone, for which Python would accept any text
            raise ValueError
        return tuple(map(ip_network, split_list(text)))
    except ValueError:
        raise UserError(
            f"{text[:80]!r} is no list of addresses and subnets; write 192.0.2.7,10.0.0.0/24"
        ) from None


def _ipv6_subnet(text: str) -> IPv6Network:
    try:
        if "/" not in text or "%" in text:  # Python would accept a single address, and a zone
            raise ValueError
        interface = IPv6Interface(text)
    except ValueError:
        raise UserError(
            f"{text!r} is not of the form address/prefix-length; write it like 2001:db8::/32"
        ) from None
    if interface.ip != interface.network.network_address:
        raise UserError(f"{text!r} is an address inside a subnet; did you mean {interface.network}?")
    return interface.network


def dns_address(text: str) -> TcpAddress:
    """Where the DNS server for containers listens."""
    address = parse_tcp(text, default_port=53)
    if address.host.version == 6:
        raise UserError(f"{text!r}: containers ask over IPv4; write an IPv4 address like 127.0.0.1:53")
    return address


def docker_socket(text: str) -> str:
    """The path of a unix socket, written as ``/PATH`` or ``unix:///PATH``."""
    path = text.removeprefix("unix://")
    if not path.startswith("/") or "\0" in path:
        raise UserError(f"{text[:80]!r} is not a unix socket; write it like unix:///var/run/docker.sock")
    return path


def group(text: str) -> int:
    """The id of a group, given by name or number."""
    if text.isdecimal():
        return whole_number(text, 0, _MAX_GROUP_ID, "a group id")
    try:
        return grp.getgrnam(text).gr_gid
    except KeyError, ValueError:
        # The group may exist: the libraries that tulle's packages bundle can keep an NSS module from
        # loading. So the message also suggests the number, which needs no lookup.
        raise UserError(
            f"cannot find the group {text[:40]!r}; create it with `groupadd`, or specify its number"
        ) from None


def log_level(text: str) -> str:
    word = text.strip().lower()
    if word == "warn":
        return "warning"
    if word not in LOG_LEVELS:
        raise UserError(f"{text!r} is not a log level; choose one of {', '.join(LOG_LEVELS)}")
    return word


def interface_name(text: str, longest: int = 12) -> str:
    """A network interface's name of at most ``longest`` characters.

    Linux allows 15, but tulle derives further names by appending suffixes.
    """
    if len(text) > longest or not re.match(r"[A-Za-z0-9_.-]+\Z", text) or text in (".", ".."):
        raise UserError(
            f"{text[:40]!r} is not an interface name; use 1 to {longest} letters, digits, _ . or -"
        )
    return text


def bridge_name(text: str) -> str:
    """The bridge's name. It must leave room for the suffix of derived names, as in ``tulle-tap``."""
    return interface_name(text, 11)
