"""The rule of ``nearest.NAME``: the addresses of ``NAME`` on the client's own host, or else all of them.

It narrows the answer for the plain name, so readiness, draining and isolation have already been applied.
DNS and ``tulle dns lookup`` share it. A container that is really called ``nearest.NAME`` takes precedence.
Many service names are top-level domains, so no other DNS server may get ``nearest.app``.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address

from tulle.mesh.peername import PeerName
from tulle.names.entry import Key
from tulle.names.hostname import wire_form

NEAREST = "nearest"
NEAREST_LABEL = wire_form(NEAREST)


def without_nearest(name: str) -> str:
    """``cache`` for ``nearest.cache``; "" for a name without that prefix."""
    label, _, rest = name.partition(".")
    return rest if label.lower() == NEAREST else ""


def prefer_host(
    addresses: Iterable[IPv4Address], records: Iterable[Key], host: PeerName | None
) -> tuple[IPv4Address, ...]:
    """The ``addresses`` that have one of the ``records`` from this host; all if there is none."""
    candidates, local = tuple(addresses), {key.ip for key in records if key.origin == host}
    return tuple(address for address in candidates if address in local) or candidates
