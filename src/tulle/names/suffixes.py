"""Computes the DNS suffixes that mark a query as possibly being for a container, so that the kernel can let
all other queries skip the daemon (``host/dns/suffix_filter.py``).

The set must cover every name that ``resolver`` may answer or hold back. A needless suffix only sends a query
through the daemon; a missing one would hide a container. For example, the network ``shop`` adds ``shop`` for
``db.shop``, and the alias ``api.example.com`` adds itself. Suffixes are in DNS wire form.

A name without any of these suffixes is external, and skips the daemon. The exceptions are single labels, and
names that begin with ``tasks`` or ``nearest``.
"""

from collections.abc import Iterable, Set

from tulle.names.hostname import UNHEALTHY, is_hostname, is_inside, parents, wire_form
from tulle.names.visible import View

_ROOT = b"\0"  # the empty label that ends each name in wire form
_UNHEALTHY = wire_form(UNHEALTHY)
_ALWAYS = "tulle", "dns.podman", "in-addr.arpa", "ip6.arpa"
"""The shared network's name, Podman's domain, and reverse lookups."""
_PRIVATE = "internal", "local", "localhost", "localdomain", "lan", "test", "docker"
"""Top-level domains that are not in public DNS. Queries in them always go to the daemon, because a client may
be polling for an alias there that another host creates while this daemon is down.
"""
_NUMBERED = frozenset(b"%d\0" % digit for digit in range(10))
"""Names that end in a digit, such as ``web.1``, also always go to the daemon. These suffixes have no length
byte, so they match ``web.21`` too.
"""


def of_domains(domains: Iterable[str]) -> set[bytes]:
    """The suffixes for these domains; invalid ones are left out."""
    return {wire_form(full) for domain in domains if is_hostname(full := f"{domain.rstrip('.')}.")}


def of_cluster(domain: str, zones: Iterable[str]) -> set[bytes]:
    """The suffixes that all containers need: the cluster's domain, the DNS labels of its networks
    (``zones``), and the constants above.
    """
    return of_domains([domain, *_ALWAYS, *_PRIVATE, *zones]) | _NUMBERED


def of_view(view: View) -> set[bytes]:
    """The suffixes that one container needs: its networks, and its ``--link`` aliases that have dots.

    A zone is an isolated network. It has a DNS ``label``, and a ``name`` if that differs from the label.
    """
    networks = [name for zone in view.zones for name in (zone.label, zone.name)]
    return of_domains([*networks, *(alias for alias, _ in view.links if "." in alias)])


def of_name(registered: bytes, domain: bytes, known: Set[bytes]) -> set[bytes]:
    """The suffixes that one registered name needs: each spelling with dots by which a client can ask for it.

    Clients can omit the domain, and also the label before it, which may be a network. So ``a.b.c.DOMAIN``
    needs ``a.b.c`` and ``a.b``. A spelling is left out if its last label is a ``known`` suffix already.
    ``_unhealthy.NAME`` also needs the suffixes of ``NAME``.
    """
    if registered == domain or not is_inside(registered, domain):
        return set()
    name = registered[: -len(domain)] + _ROOT  # a.b.c
    forms: set[bytes] = set()
    if name.startswith(_UNHEALTHY):
        forms = of_name(registered.removeprefix(_UNHEALTHY), domain, known)
    for _ in range(2):  # without the domain, and then without the network too
        endings = parents(name, _ROOT)  # b.c and c
        if not endings:  # a single label needs no suffix
            break
        last_label = endings[-1]
        if last_label not in known:
            forms.add(name)
        name = name[: -len(last_label)] + _ROOT  # a.b
    return forms
