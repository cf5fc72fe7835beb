"""Installs the CNI and netavark plugins, and the network configurations, where container engines look.

Files are written only for engines that are installed, or for CNI if a user asks for it. The module
``plugins`` calls ``update`` every minute, because an engine may be installed later. The plugins connect to
the default control socket, so a daemon with another socket installs nothing.

An isolated network is *offered* to an engine by a file with its configuration. If the engine has a local
network with the same name, the isolated network is offered under another name.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from tulle.host.programs import compiled
from tulle.host.system.paths import path_exists
from tulle.networks.network import Network
from tulle.problems import Code, Problem
from tulle.runtimes.cni import files as cni_files
from tulle.runtimes.cni.files import CniFiles
from tulle.runtimes.engine_files import EngineFiles
from tulle.runtimes.netavark import files as podman_files
from tulle.runtimes.netavark.files import PodmanFiles

_CNI, _PODMAN = "CNI", "Podman"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,199}\Z")
"""Names of networks that engines accept."""


class InstalledFiles:
    """Combines ``CniFiles`` and ``PodmanFiles``, and reports their state for ``tulle status``.

    ``name`` is the shared network's name in engines. ``cni``: whether to write CNI network configurations;
    with None, only if they are installed already. ``has_pods``: this host is a Kubernetes node.
    """

    def __init__(
        self, name: str, cni: bool | None = None, root: Path = Path("/"), has_pods: bool = False
    ) -> None:
        self._name = name
        self._files = EngineFiles(root)
        self._cni = CniFiles(self._files, name, cni, has_pods)
        self._podman = PodmanFiles(self._files, name)
        self.removed_by_user = self._podman.removed_by_user
        """Returns the isolated networks that a user has removed from Podman since the last ``update``."""
        self._unwritable: dict[Path, str | None] = {}  # directories, each with its error message
        self._program = compiled("plugin")
        """The plugin's executable; None if there is none for this CPU architecture."""

    @property
    def installed(self) -> list[str]:
        """The protocols whose plugin is installed, for the status."""
        found = {_PODMAN: self._podman.has_plugin, _CNI: self._cni.has_networks}
        return [name for name, is_installed in found.items() if is_installed]

    @property
    def advice(self) -> dict[str, str]:
        """What to do for engines of this host that cannot use tulle, by engine or protocol."""
        found: dict[str, str] = {}
        if self._program is None:
            return {_CNI: "there is no plugin for this kind of machine"} if self._cni.is_wanted else found
        # Podman needs CNI if it has no netavark, or a netavark that is too old to call plugins.
        podman_needs_cni = self._podman.exists and not self._podman.calls_plugins
        if (podman_needs_cni or self._cni.has_engine) and not self._cni.has_networks:
            engines = "containerd, nerdctl, Nomad and Podman 4"
            found[_CNI] = f"off; `tulle set --cni` turns it on, for {engines}"
        elif lacking := self._cni.lacking:  # the plugin directories without tulle's plugin
            found[_CNI] = f"the plugin is missing in {lacking[0]}; `systemctl restart tulle` installs it"
        if podman_needs_cni and not self._podman.uses_cni:
            setting = 'write network_backend = "cni" under [network] in /etc/containers/containers.conf'
            found[_PODMAN] = f"this version needs CNI: {setting}"
        return found

    def for_podman(self, container: str) -> str:
        """Advice on how to connect a container, in case it is Podman's; "" if Podman is not installed."""
        if not self._podman.exists or self._program is None:
            return ""
        if self._podman.has_plugin or (self._cni.has_networks and self._podman.uses_cni):
            return f"run `podman network connect {self._name} {container}`"
        return "see what `tulle status` says about Podman and CNI"

    @property
    def problems(self) -> list[Problem]:
        """The network files that cannot be updated, the ignored options, and the renamed networks."""
        found = [
            Problem(
                Code.REPAIR_FAILED,
                f"the networks in {directory} cannot be updated: {cause}",
                "make that directory writable",
            )
            for directory, cause in self._unwritable.items()
        ]
        found += [
            Problem(
                Code.REPAIR_FAILED,
                f"the network file {path} {reason}",
                "correct it, or delete it to get tulle's default, which has no allow rules",
            )
            for path, reason in self._unreadable.items()
        ]
        found += [
            Problem(
                Code.SETTING_IGNORED, f"the option {option} of the Podman network {name} is ignored", advice
            )
            for name, option, advice in self._podman.ignored()
        ]
        renamed = [  # the engine, the network's name in the cluster, and its name here
            (engine, network.name, here)
            for engine, offered in {_CNI: self._cni.offered, _PODMAN: self._podman.offered}.items()
            for here, network in offered.items()
            if network.name != here
        ]
        return found + [
            Problem(
                Code.NETWORK_RENAMED,
                f"{engine} here has a network {name} of its own, so the {name} of all hosts is called {here}",
            )
            for engine, name, here in renamed
        ]

    @property
    def _unreadable(self) -> dict[Path, str]:
        """The network files that the last update could not use and left unchanged, each with the reason."""
        return self._cni.unreadable | self._podman.unreadable

    def offered(self) -> dict[str, str]:
        """The IDs of the isolated networks, by their names in the engines."""
        return {name: network.id for name, network in (self._cni.offered | self._podman.offered).items()}

    def install_plugins(self) -> None:
        """Install the plugins for the engines on this host.

        The daemon's service may be unable to create some directories. Such errors are not raised.
        """
        if self._program is not None:
            self._cni.install(self._program)
            self._podman.install(self._program)

    def update(self, networks: Iterable[Network]) -> None:
        """Write what is missing, and remove the descriptions of networks that no longer exist."""
        if self._program is not None:
            known = [network for network in networks if _NAME.match(network.name)]
            self.install_plugins()
            # Ignore errors so far: engines need only some of the plugin's directories, see ``advice``.
            self._files.errors.clear()
            self._cni.update(known)
            self._podman.update(known)
            self._unwritable = {path.parent: error.strerror for path, error in self._files.errors.items()}

    def remove(self) -> None:
        """Remove the networks and the plugins, except the plugins of tulle's distribution package."""
        self._cni.remove(self._podman.is_packaged)  # Podman's plugin shows whether that package is installed
        self._podman.remove()

    def changes(self) -> list[int]:
        """Modification times that change when a network is added, removed, or corrected by a user."""
        places = [podman_files.NETWORKS, *cni_files.NETWORKS]
        paths = [*self._files.directories(places), *filter(path_exists, self._unreadable)]
        return [path.stat().st_mtime_ns for path in paths]
