"""Makes DNS names follow ``podman rename``. Podman does not tell plugins about a rename, so the new name
comes from its database.
"""

from tulle.core.containers import Containers
from tulle.host.concurrency.checks import Check
from tulle.runtimes.podman.inventory import PodmanInventory


class PodmanNames:
    """Compares the names of running containers with Podman's database, whenever that has changed.

    A pod's infra container is skipped: tulle knows it by the name of its pod, and pods cannot be renamed.
    """

    def __init__(self, containers: Containers, podman: PodmanInventory) -> None:
        self._containers, self._podman = containers, podman
        self.check = Check("the list of Podman's container names", self._reconcile)
        podman.listeners.append(self.check.request)

    async def _reconcile(self) -> None:
        names = {config.id: config.name for config, _ in self._podman.running() if not config.is_infra}
        for record in self._containers.attachments:
            if record.kind.routed and (name := names.get(record.runtime_id)):  # routed: CNI or netavark
                # The name in the kernel and the stored name differ if a daemon was killed during a rename.
                for former in {record.container.name, *record.names[:1]} - {name}:
                    await self._containers.rename(record.container.id, former, name)
