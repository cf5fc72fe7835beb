"""Tells systemd-resolved to ask tulle for the names in tulle's domain, and for no others.

The settings are made for one link, tulle's bridge. So they disappear with the bridge, and do not affect other
links and VPNs.

There is one side effect: before systemd 257, a DNS server on any link turns the ``FallbackDNS=`` servers off
(``manager_get_dns_server`` in systemd's src/resolve/resolved-dns-server.c). So the bridge gets no settings
while the host has only these fallback servers.
"""

import asyncio
import os
import re
import shutil
import subprocess
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.netlink import interfaces
from tulle.host.probes.listeners import find_listeners
from tulle.host.reconcile.reconciler import Difference

_RUNTIME_DIR = Path("/run/systemd/resolve")
_STUB = IPv4Address("127.0.0.53")
_TIMEOUT = 5.0
_KEEPS_FALLBACK_SINCE = 257
_ASKS_LOOPBACK_SINCE = 252
"""Versions before 251.9 and 252.2 may send the queries for a link's server on 127.0.0.0/8 through that link
(``dns_server_ifindex``; https://github.com/systemd/systemd/issues/25397)."""


class _Fingerprint(NamedTuple):
    """Changes whenever the settings of systemd-resolved do, and is cheaper to read than resolvectl."""

    bridge: tuple[int, int]
    """The index of the bridge, and the size of the file in which systemd-resolved stores its settings."""
    upstream_servers: bytes
    """The content of systemd-resolved's resolv.conf, which lists the servers of all links."""


def is_running() -> bool:
    """Whether systemd-resolved answers the processes in this network namespace. Blocking. Raises OSError."""
    if not _RUNTIME_DIR.is_dir() or shutil.which("resolvectl") is None:
        return False
    return any(listener.address == _STUB for listener in find_listeners(53, udp=False))


class Resolved:
    """Keeps the bridge's settings in systemd-resolved: ``server`` answers for ``domain``.

    The reconciler polls ``differences``, and runs the repairs that it returns.
    """

    def __init__(self, bridge: str, server: IPv4Address, domain: str) -> None:
        self._bridge = bridge
        self._settings = {  # each resolvectl command with its value
            "domain": f"~{domain.rstrip('.')}",  # ~ routes queries, but adds no search domain
            "default-route": "no",
            "dnssec": "no",
            "dnsovertls": "no",
        }
        self.server: IPv4Address | None = server  # None: the bridge has the domain, but no server
        self._reconciled: _Fingerprint | None = None
        """The ``_fingerprint`` when the settings were last known to be right; None: check them.
        While ``needs_fallback`` is set, it is right that the bridge has no settings."""
        self.needs_fallback = False
        """Whether the bridge has no settings, because they would turn the fallback servers off."""

    @property
    def is_told(self) -> bool:
        """Whether systemd-resolved has the settings."""
        return self._reconciled is not None and not self.needs_fallback

    async def differences(self, _complete: bool) -> list[Difference]:
        """The repair that is needed, if any: ``configure``, or ``revert`` to keep the fallback servers."""
        fingerprint = self._fingerprint()
        if self._reconciled == fingerprint:
            return []
        if not is_running():  # it blocks, but no longer than a handover to a thread would
            self._reconciled, self.needs_fallback = None, False
            return []
        needs_fallback = await asyncio.to_thread(_relies_on_fallback, self._bridge)
        bridge_is_unchanged = self._reconciled is not None and self._reconciled.bridge == fingerprint.bridge
        if bridge_is_unchanged and needs_fallback == self.needs_fallback:  # only other links have changed
            self._reconciled = fingerprint
            return []
        self._reconciled, self.needs_fallback = None, needs_fallback
        what = f"the DNS server of {self._bridge} in systemd-resolved"
        if needs_fallback:
            return [Difference("link", what, "would turn the fallback servers off", self.revert)]
        return [Difference("link", what, "was not set", self.configure)]

    async def configure(self) -> None:
        """Set the domain and the server for the bridge. Raises UserError and OSError."""
        # The server is set after the domain, so that it never gets queries for other domains.
        for name, value in (*self._settings.items(), ("dns", str(self.server or ""))):
            await asyncio.to_thread(_resolvectl, name, self._bridge, value)
        self._reconciled = self._fingerprint()

    async def use(self, server: IPv4Address | None) -> None:
        """Change or remove the server's address. Raises UserError and OSError."""
        self.server, self._reconciled = server, None
        await self.configure()

    async def revert(self) -> None:
        """Remove the settings, including the settings of a previous daemon. Raises UserError and OSError."""
        await asyncio.to_thread(_resolvectl, "revert", self._bridge)
        self._reconciled = self._fingerprint()

    def _fingerprint(self) -> _Fingerprint:
        index = interfaces.index_of(self._bridge) or 0
        settings_size = len(_content(_RUNTIME_DIR / "netif" / str(index)))
        return _Fingerprint((index, settings_size), _content(_RUNTIME_DIR / "resolv.conf"))


def _content(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def _relies_on_fallback(bridge: str) -> bool:
    """Whether a DNS server on the bridge would turn off the only other servers. Blocking."""
    if _version() >= _KEEPS_FALLBACK_SINCE:
        return False
    # "Global: 192.0.2.1" and "Link 2 (eth0): 192.0.2.2", with further servers on indented lines.
    scopes = re.findall(r"^(?:Global|Link \d+ \((.*)\)):(.*)$", _resolvectl("dns"), re.MULTILINE)
    if any(servers.strip() for link, servers in scopes if link != bridge):
        return False
    return "Fallback DNS Servers" in _resolvectl("status")


def can_ask_loopback() -> bool:
    """Whether this systemd-resolved can use a loopback address as an interface's DNS server.

    Blocking. Raises UserError and OSError.
    """
    return _version() >= _ASKS_LOOPBACK_SINCE


def _version() -> int:
    version = re.search(r"\d+", _resolvectl("--version"))
    return int(version[0]) if version is not None else 0


def _resolvectl(*words: str) -> str:
    plain = os.environ | {"LC_ALL": "C", "SYSTEMD_COLORS": "0"}
    try:
        done = subprocess.run(
            ["resolvectl", *words], capture_output=True, text=True, timeout=_TIMEOUT, env=plain
        )
    except subprocess.TimeoutExpired:
        raise UserError("systemd-resolved does not answer", 503) from None
    if done.returncode:
        raise UserError(f"resolvectl says: {' '.join(done.stderr.split())}", 500)
    return done.stdout
