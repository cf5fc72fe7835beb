"""Validates, completes and classifies DNS names, and converts them to the wire form of DNS messages.

Arguments of type ``str`` are names with dots. Arguments of type ``bytes`` are in wire form (``wire_form``).

Three functions make a name fully qualified. With the domain ``tulle.internal.``, they return:

=============== ======================= ======================= =========================
name            ``complete``            ``complete_inside``     ``of_container``
=============== ======================= ======================= =========================
web             web.tulle.internal.     web.tulle.internal.     web.tulle.internal.
web.            web.                    UserError               web.tulle.internal.
web.1           web.1.                  UserError               web.1.tulle.internal.
example.org.    example.org.            UserError               example.org.
=============== ======================= ======================= =========================
"""

import re
from ipaddress import IPv4Address, IPv6Address

from tulle.errors import UserError
from tulle.networks.ipv6 import without_prefix

MAX_LENGTH = 253
"""Characters of a name without its final dot; the limit of DNS."""

UNHEALTHY = "_unhealthy"
"""The label that is put before each name of a container that is not ready: ``_unhealthy.web``."""
ONE_OFF = "_oneoff"
"""The first label of a name that only network policy uses. With ``_oneoff.web``, policy treats a container of
`compose run`, or a sidecar, as ``web`` (``catalog``)."""

_OF_PORT = re.compile(r"_\d+-[\d-]+\._(tcp|udp)\.")
_TRUNCATED_ID = re.compile(r"[0-9a-f]{12}\.")
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}\Z")
_LABELS = re.compile(r"(?:[A-Za-z0-9_-]{1,63}\.)+\Z")
_REVERSE, _REVERSE_6 = b"\x07in-addr\x04arpa\0", b"\x03ip6\x04arpa\0"


def parse_domain(text: str) -> str:
    """A domain in lower case with its final dot. Raises UserError."""
    return _checked(text, "domain").lower() + "."


def complete(name: str, domain: str) -> str:
    """The fully qualified name, with a final dot: a single label is put under ``domain``.

    Upper and lower case stay as written. Raises UserError for an invalid host name.
    """
    plain = _checked(name, "host name")
    if "." not in plain and not name.endswith("."):
        plain = _checked(f"{plain}.{domain.rstrip('.')}", "host name")
    return plain + "."


def complete_inside(name: str, domain: str) -> str:
    """Like ``complete``, but the result must be under ``domain``. Raises UserError if it is not."""
    full = complete(name, domain)
    if not full.lower().endswith("." + domain):
        shown = domain.rstrip(".")
        raise UserError(
            f"{name!r} is not under the domain {shown}, and only names there are served; "
            f"give a name like web.{shown}, or just web"
        )
    return full


def of_container(name: str, domain: str) -> str:
    """The fully qualified name of a container called ``name``. Raises UserError.

    ``domain`` is appended, unless the name is already under it, or has several labels and a final dot.
    """
    is_fully_qualified = name.endswith(".") and "." in name[:-1]
    if is_fully_qualified or is_under(name, domain):
        return complete(name, domain)
    plain = _checked(name, "host name")
    return _checked(f"{plain}.{domain.rstrip('.')}", "host name") + "."


def is_under(name: str, domain: str) -> bool:
    """Whether a name, with or without its final dot, is below ``domain``, and is not the domain itself."""
    return name.lower().rstrip(".").endswith("." + domain.lower().rstrip("."))


def is_hostname(full: str) -> bool:
    """Whether a fully qualified name, with its final dot, is valid. Names from other hosts may not be."""
    return len(full) <= MAX_LENGTH + 1 and _LABELS.match(full) is not None


def is_label(name: str) -> bool:
    return _LABEL.match(name) is not None


def is_of_port(name: str) -> bool:
    """Whether this name encodes a published port, like ``_443-8443._tcp.web`` (``resources.port_claims``)."""
    return _OF_PORT.search(name) is not None


def is_internal(name: str) -> bool:
    """Whether this name encodes a port or is for network policy, and so is not a container's own name."""
    return is_of_port(name) or f".{ONE_OFF}." in f".{name}"


def is_truncated_id(name: str) -> bool:
    """Whether a fully qualified name begins like the truncated ID of a Docker or Podman container."""
    return _TRUNCATED_ID.match(name) is not None


def own_first(name: str) -> tuple[bool, bool, str]:
    """A sort key for a container's names: ordinary names, then its truncated ID, then internal names."""
    return is_internal(name), is_truncated_id(name), name


def wire_form(full: str) -> bytes:
    """A valid name in the form of DNS messages, in lower case: each label after a byte with its length.

    The final dot of a fully qualified name becomes a zero byte. Names are looked up in this form, so the name
    in a query is compared without parsing it.
    """
    return b"".join([b"%c%b" % (len(label), label) for label in full.lower().encode().split(b".")])


def parents(wire: bytes, domain: bytes) -> list[bytes]:
    """The names between ``wire`` and its ``domain``: ``b.c.DOMAIN`` and ``c.DOMAIN`` for ``a.b.c.DOMAIN``."""
    ancestors = []
    at = 1 + wire[0]
    while len(wire) - at > len(domain):
        ancestors.append(wire[at:])
        at += 1 + wire[at]
    return ancestors


def is_inside(name: bytes, domain: bytes) -> bool:
    """Whether ``name`` is ``domain`` or below it; both in wire form and of well-formed labels."""
    if not name.endswith(domain):
        return False
    start = len(name) - len(domain)
    # The matching bytes may begin in the middle of a label, so check that a label begins at ``start``.
    at = 0
    while at < start:
        at += 1 + name[at]
    return at == start


def reverse_address(name: bytes) -> IPv4Address | None:
    """The address in a name such as 4.3.2.1.in-addr.arpa (in wire form and lower case); None for other names.

    For a name in ip6.arpa with a container's IPv6 address, the result is that container's IPv4 address.
    """
    zone = next((zone for zone in (_REVERSE, _REVERSE_6) if name.endswith(zone)), None)
    if zone is None:
        return None
    labels = []
    at = 0
    while at < len(name) - len(zone):
        labels.append(name[at + 1 : at + 1 + name[at]])
        at += 1 + name[at]
    labels.reverse()
    try:
        if zone == _REVERSE:
            return IPv4Address(b".".join(labels).decode("ascii"))
        # In ip6.arpa, each label is one hexadecimal digit.
        groups = (b"".join(labels[at : at + 4]) for at in range(0, len(labels), 4))
        return without_prefix(IPv6Address(b":".join(groups).decode("ascii")))
    except ValueError:
        return None


def _checked(text: str, what: str) -> str:
    """The name without its final dot. Raises UserError if it is invalid; ``what`` is for that message."""
    plain = text[:-1] if text.endswith(".") else text
    if not plain:
        raise UserError(f"{text!r} is not a {what}: it is empty")
    if len(plain) > MAX_LENGTH:
        raise UserError(f"{what} {plain[:20]}... has {len(plain)} characters; the limit is {MAX_LENGTH}")
    for label in plain.split("."):
        if not is_label(label):
            raise UserError(
                f"{text!r} is not a {what}: each part between dots is 1 to 63 letters, digits, "
                f"hyphens and underscores; {label!r} is not"
            )
    return plain
