"""The daemon's side of the CNI and netavark (Podman) plugins.

It handles their calls, and keeps the plugins and the configurations of all networks installed where the
runtimes of this host look for them (``installed_files``).
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial

from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.core.containers.inventory import Runtime
from tulle.core.core import Core
from tulle.core.feature import Feature, start_refusal
from tulle.core.networks.local_needs import LocalNeeds
from tulle.core.networks.schema import NetworkRequest
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.networks.endpoints import id_in
from tulle.problems import Problem
from tulle.runtimes.cni.protocol import Cni
from tulle.runtimes.connecting import Connecting
from tulle.runtimes.installed_files import InstalledFiles
from tulle.runtimes.netavark.protocol import Netavark
from tulle.runtimes.podman.killed_containers import KilledContainers
from tulle.runtimes.podman.names import PodmanNames
from tulle.runtimes.podman.needs import PodmanNeeds

_INTERVAL, _NEW_ENGINES_INTERVAL = 2.0, 60.0
"""Seconds between polls of the engines' networks, and between checks for newly installed engines."""

log = logging.getLogger(__name__)


def installed_files(
    name: str, socket: str, cni: bool | None = None, has_pods: bool = False
) -> InstalledFiles | None:
    """The files of the daemon with this control socket; None unless it is the default socket, which the
    plugins use. ``name`` is the plugins' name, which is also the shared network's name in the engines.
    """
    return InstalledFiles(name, cni, has_pods=has_pods) if socket == DEFAULT_SOCKET else None


class Plugins(Feature):
    """Wires up the parts that serve these plugins.

    ``cni`` and ``netavark`` handle the calls of the two protocols, which both use ``Connecting`` to connect a
    container. ``update`` keeps the engines' files in step with the cluster's networks.
    """

    def __init__(self, core: Core, create: Callable[[NetworkRequest], Awaitable[object]]) -> None:
        """``create`` creates a network on all hosts."""
        name = core.options.plugin_name
        self._core = core
        self.connecting = connecting = Connecting(
            core.containers, core.exposures, core.features, name, self._update_needs
        )
        self._files = installed_files(name, core.options.socket, core.options.cni, core.options.kubernetes)
        self._has_started = False  # stays False without ``_files``
        self.cni = Cni(connecting, name, core.options.kubernetes).call
        self._netavark = Netavark(connecting, name, create).call
        self.identify = connecting.identify
        self.podman = connecting.podman
        needs = LocalNeeds(core.networks, Runtime.PODMAN, core.records, core.keep)
        self._needs = PodmanNeeds(core.networks, needs, name)  # the networks that Podman's containers use
        self._offered: dict[str, str] = {}
        """The IDs of the isolated networks that the engines have, by their names there."""
        self._polled_mtimes: list[int] = []
        """The modification times of the engines' directories at the last poll."""
        self._applied_mtimes: list[int] = []
        """The polled modification times that ``update`` has already handled."""

    @property
    def installed(self) -> list[str]:
        """The protocols whose plugin is installed, for the status."""
        return self._files.installed if self._files is not None else []

    @property
    def advice(self) -> dict[str, str]:
        """What to do for engines that cannot use tulle: see ``InstalledFiles.advice``."""
        return self._files.advice if self._files is not None else {}

    def for_podman(self, container: str) -> str:
        """See ``InstalledFiles.for_podman``."""
        return self._files.for_podman(container) if self._files is not None else ""

    def problems(self) -> list[Problem]:
        """The problems with the engines' network files, and the failures in Podman."""
        of_files = self._files.problems if self._files is not None else []
        networks = {self._core.options.plugin_name, *self._offered}
        return [*of_files, *self.podman.problems(), *self.podman.failed_restarts.problems(networks)]

    async def netavark(self, arguments: Sequence[str], text: bytes) -> tuple[bool, bytes]:
        """Handle a call of Podman's plugin: see ``Netavark.call``."""
        if arguments[:1] == ["create"]:
            self.update()  # the user may have removed a network of this name just now
        return await self._netavark(arguments, text)

    def around_attach(self, request: AttachRequest) -> AbstractContextManager[object]:
        """Let features refuse a Podman container, which ``Connecting`` has put into the inventory."""
        is_from_plugin = request.engine.routed  # true only for CNI and Podman
        container = self._core.inventory.get(id_in(request.attachment)) if is_from_plugin else None
        if container is not None and (reason := start_refusal(self._core.features)(container)):
            raise UserError(reason, 403)
        return nullcontext()

    def networks_changed(self) -> None:
        if self._has_started:
            self.update()

    async def start(self) -> None:
        """Install the plugins. From now on, watch the engines for changes of networks and containers."""
        spawn = self._core.runner.spawn
        spawn(KilledContainers(self._core.containers).check.run(immediately=False))
        spawn(self.connecting.stale_endpoints.run())
        spawn(PodmanNames(self._core.containers, self.podman).check.run(immediately=False))
        spawn(self.podman.check.run())
        if self._files is None:
            return
        self._has_started = True
        if self._core.runner.node.networks is not None:
            self._needs.local.advertise()
        self._applied_mtimes = self._polled_mtimes = self._files.changes()
        self.update()
        poll_files = partial(self._reconcile, self._files)
        spawn(Check("the list of networks in engines", poll_files, _INTERVAL).run())
        spawn(Check("the plugin of engines", self.update, _NEW_ENGINES_INTERVAL).run(immediately=False))

    def _update_needs(self, names: set[str]) -> bool:
        """Advertise the networks that Podman's containers use, so that no host prunes them.

        ``names`` are their names in Podman. Returns whether any of them is an isolated tulle network.
        """
        if not self._has_started or self._core.runner.node.networks is None:
            return False
        self._needs.update(names, self._offered)
        return bool(self._needs.local.needed)

    def _reconcile(self, files: InstalledFiles) -> None:
        """Poll the engines' files. A change of networks is applied once it is stable for two polls."""
        before, self._polled_mtimes = self._polled_mtimes, files.changes()
        is_stable = before == self._polled_mtimes
        if is_stable and self._polled_mtimes != self._applied_mtimes:
            self.update()
            # Do not read the times again: they could include a user's change that ``update`` has not seen.
            self._applied_mtimes = self._polled_mtimes

    def update(self) -> None:
        """Install the files for new engines and networks, and follow a user's removal of a network.

        Podman does not tell plugins that a user removes a network (``NetworkRemove`` in Podman 5.8's
        libnetwork/netavark/config.go). So if a network's file is missing, the network is removed on all
        hosts, unless a host still needs it.
        """
        if self._files is None:
            return
        existing = self.connecting.networks.all()
        for network in [network for network in self._files.removed_by_user() if network in existing]:
            self._needs.forget(network.id)
            try:
                # With ``pruned``, a host that needs the network for stopped containers may restore it.
                self.connecting.networks.remove(network, pruned=True)
            except UserError as error:
                log.info("Podman here has removed the network %s, but it comes back: %s", network.name, error)
        self._files.update(self.connecting.networks.all())
        offered_before, self._offered = self._offered, self._files.offered()
        if offered_before != self._offered:
            self.podman.check.request()
