"""The rule of ``nearest.NAME``: the addresses of ``NAME`` on the client's own host, or else all of them.

It narrows the answer for the plain name, so readiness, draining and isolation have already been applied. The
DNS server and ``tulle dns lookup`` both use this module. A container that is really called ``nearest.NAME``
takes precedence.

A query for ``nearest.app`` must not be forwarded to other DNS servers: many service names, like ``app``, are
also top-level domains, so the name could resolve to a public address.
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
    """The ``addresses`` that are on ``host``, according to the name's ``records``; all if none is there."""
    candidates, local = tuple(addresses), {key.ip for key in records if key.origin == host}
    return tuple(address for address in candidates if address in local) or candidates
