"""Notices Podman containers that have exited without a report, and whose network namespace remains.

A container can be killed together with ``conmon``, the process that would report its exit. Without conmon's
exit file, Podman takes the container for running (``checkExitFile`` in Podman 5.8's libpod), and keeps its
namespace until a user starts or removes the container. So this module looks for namespaces without a process.
"""

import asyncio
import os
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path

from msgspec import structs

from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachment
from tulle.host.concurrency.checks import Check
from tulle.host.containers import netns_lookup
from tulle.networks.endpoints import PODMAN

INTERVAL = 10.0
"""Seconds between two checks. A container that is starting may have no processes yet."""


class KilledContainers:
    """Removes the DNS names of containers that have no processes in two consecutive checks, until they run
    again. Meanwhile the names are kept in the ``aliases`` of the container's stored ``Attachment``.

    The containers keep their interface, because Podman uses it again at their next start.
    """

    def __init__(self, containers: Containers) -> None:
        self._containers, self._names = containers, containers.names
        self._empty: set[str] = set()
        """The containers that had no process at the last check."""
        self.check = Check("the list of killed containers", self._reconcile, INTERVAL)

    async def _reconcile(self) -> None:
        ours = (endpoint.container for endpoint in self._containers.endpoints if endpoint.engine == PODMAN)
        references: dict[str, str] = {container.id: container.reference for container in ours}
        empty_before = self._empty
        self._empty = await asyncio.to_thread(_without_processes, references) if references else set()
        # Skip containers whose lock is taken: their interfaces are being changed.
        for ident in filterfalse(self._containers.veths.locks.taken, references):
            for record in self._containers.attachments.of(ident):
                if ident not in self._empty:
                    self._restore_names(record)
                elif ident in empty_before:
                    self._withdraw_names(record)

    def _withdraw_names(self, record: Attachment) -> None:
        """Move the DNS names of the attachment's addresses from DNS to its ``aliases``."""
        ident, ips = record.container.id, [address.ip for address in record.addresses]
        if names := [(name, ip) for name, ip in self._names.records_of(ident) if ip in ips]:
            aliases = tuple(dict.fromkeys([*record.aliases, *names]))
            self._containers.attachments.put(structs.replace(record, aliases=aliases))
            for address in ips:
                self._names.address_gone(ident, address)

    def _restore_names(self, record: Attachment) -> None:
        if record.aliases:  # not Podman's aliases, but the names that it had when it exited
            self._containers.register_aliases(record)
            self._containers.attachments.put(structs.replace(record, aliases=()))


def _without_processes(references: dict[str, str]) -> set[str]:
    """The IDs of the containers whose network namespace has no process.

    ``references``: by container ID, the name or file of its namespace.
    """
    # ``_inode`` is 0 for a namespace that is gone. Other code handles that case, so 0 is treated as used.
    used = {0, *(_inode(path / "ns/net") for path in Path("/proc").iterdir() if path.name.isdecimal())}
    return {
        ident
        for ident, reference in references.items()
        if _inode(netns_lookup.parse_reference(reference)) not in used
    }


def _inode(namespace: Path) -> int:
    with suppress(OSError):
        return os.stat(namespace).st_ino
    return 0
