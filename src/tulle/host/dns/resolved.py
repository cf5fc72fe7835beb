"""Tells systemd-resolved to ask tulle for the names in its domain, and for no others.

The settings belong to the bridge, so they end with it, and those of other links and VPNs stay as they are.
"""

import asyncio
import shutil
import subprocess
from ipaddress import IPv4Address
from pathlib import Path

from tulle.errors import UserError
from tulle.host.netlink import interfaces
from tulle.host.probes.listeners import find_listeners
from tulle.host.reconcile.reconciler import Difference

_STATE = Path("/run/systemd/resolve")
_STUB = IPv4Address("127.0.0.53")
_TIMEOUT = 5.0


def is_running() -> bool:
    """Whether systemd-resolved answers the programs in this network namespace. Blocking. Raises OSError."""
    if not _STATE.is_dir() or shutil.which("resolvectl") is None:
        return False
    return any(listener.address == _STUB for listener in find_listeners(53, udp=False))


class Resolved:
    """The settings of the bridge in systemd-resolved, if that runs. A ``reconciler.Part``."""

    def __init__(self, bridge: str, server: IPv4Address, port: int, domain: str) -> None:
        self._bridge = bridge
        self._settings = {  # the server is the last one, so that it never gets other queries
            "domain": f"~{domain.rstrip('.')}",
            "default-route": "no",
            "dnssec": "no",
            "dnsovertls": "no",
            "dns": str(server) if port == 53 else f"{server}:{port}",  # ports need systemd 246
        }
        self._told: tuple[int, int] | None = None
        """The result of ``_state`` after the last change."""

    @property
    def is_told(self) -> bool:
        """Whether it has the settings."""
        return self._told is not None

    async def differences(self, _complete: bool) -> list[Difference]:
        """See ``reconciler.Part``."""
        if self._told is not None and self._told == self._state():
            return []
        self._told = None
        if not is_running():  # as fast as passing it to a thread
            return []
        what = f"the DNS server of {self._bridge} in systemd-resolved"
        return [Difference("link", what, "was not set", self.tell)]

    async def tell(self) -> None:
        """Raises UserError and OSError."""
        for name, value in self._settings.items():
            await asyncio.to_thread(_resolvectl, name, self._bridge, value)
        self._told = self._state()

    def _state(self) -> tuple[int, int]:
        """The index of the bridge, and the size of the file in which systemd-resolved keeps its settings."""
        index = interfaces.index_of(self._bridge) or 0
        try:
            return index, (_STATE / "netif" / str(index)).stat().st_size
        except FileNotFoundError:
            return index, 0


def _resolvectl(*words: str) -> None:
    try:
        done = subprocess.run(["resolvectl", *words], capture_output=True, text=True, timeout=_TIMEOUT)
    except subprocess.TimeoutExpired:
        raise UserError("systemd-resolved does not answer", 503) from None
    if done.returncode:
        raise UserError(f"resolvectl says: {' '.join(done.stderr.split())}", 500)
