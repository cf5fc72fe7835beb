"""Finds the host that a user means by a host name, peer ID or key fingerprint, in the membership ``View``.

``view.hosts`` has the current and former permanent hosts by key, and ``view.present`` the keys of the current
members. ``called`` matches the user's text against each host's three ``_names``. A peer ID or a fingerprint
takes precedence over a host name.
"""

from tulle.errors import UserError
from tulle.membership.host_key import fingerprint
from tulle.membership.members import View
from tulle.mesh.peername import PeerName, called, format_name


def find_host(view: View, text: str) -> bytes:
    """The key of the permanent host with this host name, peer ID or fingerprint. Raises UserError.

    Current members take precedence over former members.
    """
    if not text.strip():
        raise UserError("name a host; `tulle status members` lists them")
    for keys in (view.present, view.hosts.keys() - view.present):
        matches = sorted(called(text, {key: _names(view, key) for key in keys if key in view.hosts}))
        if len(matches) > 1:
            texts = ", ".join(f"{fingerprint(key)} ({format_name(view.hosts[key].name)})" for key in matches)
            raise UserError(
                f"several hosts are called {text}; use the fingerprint or peer ID of one: {texts}", 409
            )
        if matches:
            return matches[0]
    raise UserError(
        f"no host called {text} has a key in this cluster; `tulle status members` lists them", 404
    )


def find_ephemeral(view: View, text: str) -> PeerName | None:
    """The ephemeral host with this host name, peer ID or fingerprint, if any. Raises UserError."""
    # A permanent host's fingerprint never means an ephemeral host: a sponsor can put any key into a lease.
    if text.lower() in map(fingerprint, view.hosts):
        return None
    ephemeral_names = {
        name: (host.nickname, format_name(name), fingerprint(host.lease.key))
        for name, host in view.ephemeral.items()
    }
    # Permanent hosts are matched too, so that a name that both kinds of hosts have is reported as ambiguous.
    permanent_names = {name: _names(view, key) for name, key in view.keys.items()}
    matches = called(text, ephemeral_names | permanent_names)
    if view.ephemeral.keys().isdisjoint(matches):
        return None
    if len(matches) > 1:
        ids = ", ".join(map(format_name, sorted(matches)))
        raise UserError(f"several hosts are called {text}; use the peer ID of one: {ids}", 409)
    return matches[0]


def shown_name(view: View, key: bytes) -> str:
    """A host's name for users. Its peer ID is added if another member has the same host name."""
    host = view.hosts[key]
    if not host.nickname:
        return format_name(host.name)
    members = (view.hosts[other] for other in view.present if other in view.hosts)
    is_shared = any(other.nickname == host.nickname and other.name != host.name for other in members)
    return f"{host.nickname} ({format_name(host.name)})" if is_shared else host.nickname


def _names(view: View, key: bytes) -> tuple[str, str, str]:
    host = view.hosts[key]
    return host.nickname, format_name(host.name), fingerprint(key)
