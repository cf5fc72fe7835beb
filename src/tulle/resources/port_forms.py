"""Published ports as values: a port or range with its options, and the syntax in which users write it."""

import re
from collections.abc import Iterable
from ipaddress import IPv6Address, ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.resources.label_lists import split_entries

MAX_PORT = 65535
MAX_SHIFTED = 1024
"""The size limit for a range that forwards to other port numbers. The kernel needs an entry for each port."""
LABEL = "tulle.publish"
"""The label of containers that lists their published ports."""
MAX_IN_LABEL = 128
"""The limit for the ports in one container's label. Each port needs a DNS record on all hosts."""
_PORT_SYNTAX = re.compile(  # [ADDRESS:]FIRST[-LAST][:TARGET[-LAST_TARGET]][/PROTOCOL][/affinity]
    r"(?:(?P<ipv4>\d+\.[\d.]+):|\[(?P<ipv6>[^\]]+)\]:)?"
    r"(?P<first>\d{1,5})(?:-(?P<last>\d{1,5}))?(?::(?P<target>\d{1,5})(?:-(?P<last_target>\d{1,5}))?)?"
    r"(?:/(?P<protocol>tcp|udp))?(?P<affinity>/affinity)?\Z",
    re.IGNORECASE,
)


class Port(NamedTuple):
    """A port of all hosts, or a range of ``size`` ports from ``number``; ``protocol`` is "tcp" or "udp".

    ``address``: the only host address at which the port is open; "" for all addresses. ``affinity``: only the
    client's address chooses the backend, so all connections of one client get the same backend.
    """

    protocol: str
    number: int
    size: int = 1
    address: str = ""
    affinity: bool = False

    def __str__(self) -> str:
        address = f"[{self.address}]" if ":" in self.address else self.address
        last = f"-{self.numbers[-1]}" if self.size > 1 else ""
        prefix = f"{address}:" if address else ""
        affinity = "/affinity" if self.affinity else ""
        return f"{prefix}{self.number}{last}/{self.protocol}{affinity}"

    @property
    def numbers(self) -> range:
        return range(self.number, self.number + self.size)

    @property
    def is_loopback(self) -> bool:
        return bool(self.address) and ip_address(self.address).is_loopback

    @property
    def is_extended(self) -> bool:
        """Whether it has a range, an address or affinity."""
        return self.size > 1 or bool(self.address) or self.affinity

    @property
    def ip_versions(self) -> tuple[int, ...]:
        return (ip_address(self.address).version,) if self.address else (4, 6)

    def is_open_at(self, address: str) -> bool:
        wildcard = "::" if ":" in address else "0.0.0.0"  # all addresses of the same IP version
        return self.address in ("", address, wildcard)

    def overlaps(self, other: Port) -> bool:
        """Whether one connection could match both ports."""
        return (
            self.protocol == other.protocol
            and self.number < other.number + other.size
            and other.number < self.number + self.size
            and (self.is_open_at(other.address) or other.is_open_at(self.address))
        )


def parse_ports(text: str) -> list[tuple[Port, int]]:
    """Parse a list such as "443:8443, 53/udp". Raises UserError.

    Returns each published port with its target: the container's port, or the first port of its range.
    """
    pairs: list[tuple[Port, int]] = []
    words = text.replace(",", " ").split() or [""]  # an empty list is refused as an invalid port
    if len(words) > MAX_IN_LABEL:
        raise UserError(f"these are {len(words)} ports, and {MAX_IN_LABEL} are allowed")
    for word in words:
        port, target = _parse_port(word)
        if any(port.overlaps(earlier) for earlier, _ in pairs):
            raise UserError(f"port {port} is there twice; name one port of the container for it")
        pairs.append((port, target))
    return pairs


def ports_in_label(label: str) -> str:
    """Validate a label's value, and return it for ``parse_ports``; "" if it is empty. Raises UserError.

    A port without an address must not follow a port with one. In ``tulle.allow``, "web:80,443" gives both
    ports to web. So the author of "127.0.0.1:80,443" may expect both ports on the loopback, whereas 443 would
    be open at all addresses.
    """
    text, address = " ".join(split_entries(label)), ""
    for port, _ in parse_ports(text) if text else ():
        if address and not port.address:
            restricted = f"{port._replace(address=address)}".partition("/")[0]
            raise UserError(
                f"port {port} has no address, but follows a port with one; give it an address, as in"
                f" {restricted}, or put it first to open it to everybody"
            )
        address = port.address
    return text


def _parse_port(word: str) -> tuple[Port, int]:
    match = _PORT_SYNTAX.match(word)
    numbers = match.group("first", "last", "target", "last_target") if match else ()
    if match is None or not all(0 < int(number) <= MAX_PORT for number in numbers if number):
        raise UserError(
            f"{word[:60]!r} is not a port to publish; write 443, 443:8443, 53/udp, 10000-10100/udp or"
            " 127.0.0.1:8080:80"
        )
    first, target = int(match["first"]), int(match["target"] or match["first"])
    size = int(match["last"] or first) - first + 1
    check_range(first, target, size)
    if match["target"] and int(match["last_target"] or target) - target + 1 != size:
        raise UserError(f"the ranges in {word[:60]} differ in length; name as many ports of the container")
    address = match["ipv4"] or match["ipv6"]
    protocol = (match["protocol"] or "tcp").lower()
    listens_at = parse_listen_address(address) if address else ""
    return Port(protocol, first, size, listens_at, bool(match["affinity"])), target


def parts_outside(port: Port, gaps: Iterable[range]) -> list[Port]:
    """The parts of a port or range that remain if the port numbers in ``gaps`` are cut out."""
    parts, start, stop = [], port.number, port.numbers.stop
    # Empty gaps are skipped. The extra gap after the end closes the last part.
    for gap in [*sorted(filter(None, gaps), key=lambda gap: gap.start), range(stop, stop + 1)]:
        if start < (end := min(gap.start, stop)):
            parts.append(port._replace(number=start, size=end - start))
        start = max(start, gap.stop)
    return parts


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
