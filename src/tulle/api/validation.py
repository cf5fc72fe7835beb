"""Validates values that users supply: booleans, DNS names, peer addresses, container ids and ports."""

import re
from ipaddress import IPv4Address

from tulle.errors import UserError
from tulle.mesh.peer_addresses import parse_target
from tulle.networks.address_arguments import parse_ip

_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)\Z")
MAX_IDENT = 255


def parse_boolean(text: str) -> bool:
    """``true`` or ``false``, also written as yes, no, on, off, 1 or 0. Raises UserError."""
    word = text.strip().lower()
    if word in ("1", "true", "yes", "on"):
        return True
    if word in ("0", "false", "no", "off"):
        return False
    raise UserError(f"{text[:40]!r} is neither true nor false")


def is_host_name(name: str) -> bool:
    """Whether this is a valid label or fully qualified name, with or without a final dot."""
    return len(name) <= 253 and all(_LABEL.match(label) for label in name.removesuffix(".").split("."))


def check_name(name: str) -> str:
    """Return the name if it is valid in DNS. Raises UserError."""
    if not is_host_name(name):
        raise UserError(
            f"{name[:80]!r} is not a host name; use letters, digits and -, at most 63 between two dots"
        )
    return name


def parse_extra_host(entry: str) -> tuple[str, IPv4Address]:
    """``NAME:IP`` or ``NAME=IP``, a line for the hosts file of a container. Raises UserError."""
    name, separator, address = entry.rpartition("=" if "=" in entry else ":")
    if not separator or not name:
        raise UserError(f"{entry!r} is not of the form NAME:IP; write it like db:10.1.0.7")
    return check_name(name), parse_ip(address)


def in_domain(name: str, domain: str) -> bool:
    """Whether a fully qualified name is in ``domain``, which must end with a dot. Case is ignored.

    The name's own final dot is optional.
    """
    full = name.lower().rstrip(".") + "."
    return full == domain.lower() or full.endswith("." + domain.lower())


def check_target(text: str) -> str:
    """Return the address of a peer if ``parse_target`` understands it. Raises UserError."""
    parse_target(text)
    return text


def check_ident(ident: str) -> str:
    """Return the container id if it is printable text of valid length. Raises UserError."""
    if not ident or len(ident) > MAX_IDENT or not ident.isprintable():
        raise UserError(f"{ident[:40]!r} cannot name a container; use 1 to {MAX_IDENT} printable characters")
    return ident


def is_port(text: str) -> bool:
    """Whether this is a port number. Leading zeros are allowed."""
    return text.isascii() and text.isdigit() and len(text) <= 12 and 0 < int(text) < 65536


def parse_port(text: str) -> int:
    """A port number. Raises UserError."""
    if not is_port(text):
        raise UserError(f"{text[:20]!r} is not a port; write a number from 1 to 65535")
    return int(text)
