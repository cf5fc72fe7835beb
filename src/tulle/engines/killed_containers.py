"""Notices containers that were killed together with everything that would report their end.

Podman keeps the network namespace of such a container until somebody starts or removes it. So the container
has ended if no process is in its namespace.
"""

import asyncio
import os
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from tulle.host.checks import Check
from tulle.host.containers import naming
from tulle.networks.endpoints import PODMAN, Endpoints
from tulle.services.names import Names

INTERVAL = 10.0
"""Seconds between two checks. One that is starting may have no processes yet."""


class KilledContainers:
    """Removes the names of containers without processes in two checks, until they run again.

    They keep their interface, because Podman uses it again.
    """

    def __init__(self, endpoints: Endpoints, names: Names) -> None:
        self._endpoints, self._names = endpoints, names
        self._empty: set[str] = set()
        self._removed: dict[str, list[tuple[str, IPv4Address]]] = {}
        self.check = Check("the list of killed containers", self._look, INTERVAL)

    async def _look(self) -> None:
        there = {one.container.id: one.container.reference for one in self._endpoints if one.engine == PODMAN}
        before, self._empty = (
            self._empty,
            await asyncio.to_thread(_without_processes, there) if there else set(),
        )
        for ident in (self._empty & before) - self._removed.keys():
            self._removed[ident] = self._names.records_of(ident)
            self._names.container_gone(ident)
        for ident in self._removed.keys() - self._empty:
            for name, address in self._removed.pop(ident):
                if self._endpoints.of(ident):
                    self._names.add_derived(ident, name, [address])


def _without_processes(references: dict[str, str]) -> set[str]:
    """Those of these containers whose namespace has no process. One that is gone is noticed elsewhere."""
    used = {0, *(_inode(one / "ns/net") for one in Path("/proc").iterdir() if one.name.isdecimal())}
    return {ident for ident, one in references.items() if _inode(naming.parse_reference(one)) not in used}


def _inode(namespace: Path) -> int:
    with suppress(OSError):
        return os.stat(namespace).st_ino
    return 0
