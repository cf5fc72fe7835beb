"""Installs the standard CNI plugins that a Kubernetes node lacks, and checks that its runtime calls tulle.

A *network* here is a CNI configuration file in /etc/cni/net.d, which lists a chain of plugins. The runtime
uses the file whose name sorts first.

Paths are as the daemon's pod sees them. The node's directories for plugins and networks are mounted at their
default paths, and its other directories below /host.
"""

import json
import logging
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from tulle.features.kubernetes import containerd_config, installation
from tulle.host.programs import compiled
from tulle.host.system.paths import path_exists
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import Pod
from tulle.runtimes.cni.files import OF_PACKAGE, entries
from tulle.runtimes.cni.protocol import PIN_REQUEST
from tulle.runtimes.engine_files import Description, EngineFiles

log = logging.getLogger(__name__)

_IN_IMAGE = Path("/usr/share/tulle/cni")
"""The plugins in tulle's image: ``portmap`` for hostPort, and ``loopback``, which containerd always calls."""
_PLUGINS, NETWORKS = Path("/opt/cni/bin"), Path("/etc/cni/net.d")
_TULLE_NETWORK, _WEAVE_NETWORK = "99-tulle.conflist", "10-weave.conflist"
_BEFORE_FLANNEL = "05-tulle.conflist"  # see ``take_precedence``
_HOST = Path("/host")
_MULTUS = re.compile(r"multus(-shim)?\Z")
"""Multus is a CNI plugin that delegates to other networks, of which tulle may be one."""
_CHECK_DISK = "make sure that its file system is writable and not full"
MAX_UNCALLED = 120.0
"""Seconds for which a pod may wait before a runtime that never calls the plugin is reported."""


class NodePlugins:
    """Installs and checks the node's CNI plugins.

    tulle's own network file, and tulle's plugin in the default directory, are written by
    ``runtimes.plugins``.
    """

    def __init__(self) -> None:
        self._files = EngineFiles(Path("/"))
        self._searched = [_PLUGINS]
        """The directories in which the runtime looks for plugins, as this pod sees them."""
        self._sees_all_plugins = True
        """False if containerd has more plugin directories than this pod has mounted."""

    def install(self) -> None:
        """Add the plugins that the node lacks. Blocking.

        They go into the default directory. If containerd is configured to search the directory that tulle's
        distribution package uses, they also go there, together with tulle's own plugin.
        """
        configured = containerd_config.plugin_directories(_HOST)  # as paths on the node
        package_directory = _HOST / OF_PACKAGE
        directories = [_PLUGINS]  # where this pod installs plugins
        is_mounted, is_configured = package_directory.parent.is_dir(), f"/{OF_PACKAGE}" in configured
        if is_mounted and is_configured and (executable := compiled("plugin")):
            directories.append(package_directory)
            self._files.change(package_directory / "tulle", executable, 0o755)
        for plugin in _IN_IMAGE.glob("*"):
            for target in (directory / plugin.name for directory in directories):
                if not path_exists(target) and not target.is_symlink():
                    self._files.change(target, plugin.read_bytes(), 0o755)
        # Unless several directories are configured, containerd searches only one. That is the last entry of
        # ``directories``: the package's directory if it was added above, and otherwise the default.
        self._searched = directories if len(configured) > 1 else directories[-1:]
        self._sees_all_plugins = len(configured) <= len(directories)

    def obstacle(self) -> str:
        """Why the runtime cannot call the plugins; "" if it can."""
        for name in ("tulle", *(plugin.name for plugin in _IN_IMAGE.glob("*"))):
            if on_node := self._missing(name):
                return (
                    f"no pod starts here, because {on_node} is missing or not executable; {_CHECK_DISK},"
                    " and not mounted noexec"
                )
        if not network_files():
            return f"no pod starts here, because {NETWORKS / _TULLE_NETWORK} is missing; {_CHECK_DISK}"
        chain = active_chain()
        if not (chain.calls_tulle and self._sees_all_plugins):
            return ""
        for plugin in chain.plugins:
            if on_node := self._missing(plugin["type"]):
                return (
                    f"no pod starts here, because {chain.file} calls the plugin {on_node}, which is missing"
                    " or not executable; install or link it there, or remove its entry from that file"
                )
        return ""

    def _missing(self, name: str) -> str:
        """If this plugin is missing or not executable, its expected path on the node; otherwise ""."""
        paths = [directory / name for directory in self._searched]
        # The target of a link may exist only outside the pod.
        if any(os.path.islink(path) or os.access(path, os.X_OK) for path in paths):
            return ""
        return str(paths[0]).removeprefix(str(_HOST))


def prepare() -> None:
    """Add the plugins that the node lacks, and remove the network of Weave Net. Blocking."""
    NodePlugins().install()
    if path_exists(NETWORKS / _WEAVE_NETWORK):
        log.info("removing %s, because tulle replaces Weave Net on this node", NETWORKS / _WEAVE_NETWORK)
        EngineFiles(Path("/")).change(NETWORKS / _WEAVE_NETWORK, content=None)


def take_precedence(is_wanted: bool) -> None:
    """Create or remove a link to tulle's network whose name sorts before flannel's, so that new pods use
    tulle.

    Removing flannel's file would not last, because flannel rewrites it at each start (the init container
    ``install-cni`` in flannel 0.28's kube-flannel.yml).
    """
    link = NETWORKS / _BEFORE_FLANNEL
    # A regular file is an edited copy: a service mesh replaces the link when it chains its plugin.
    if link.is_symlink() or not path_exists(link):
        link_target = Path(_TULLE_NETWORK) if is_wanted else None  # None removes the link
        EngineFiles(Path("/")).change(link, link_target)


def request_pins() -> None:
    """Have the plugin bind-mount ("pin") each pod's namespace in /run/netns, where this daemon sees it."""
    EngineFiles(Path("/")).change(PIN_REQUEST, content="")  # an empty file as a flag


class Chain(NamedTuple):
    """The plugins that a runtime calls for the network in ``file``, including those that Multus calls."""

    file: Path
    plugins: list[Description]  # the JSON object of each plugin, whose "type" is the name of its executable

    def has(self, kind: str) -> bool:
        return any(plugin["type"] == kind for plugin in self.plugins)

    @property
    def callers(self) -> list[Description]:
        """The entries through which a call reaches tulle: those of Multus, if any, and tulle's own."""
        return [plugin for plugin in self.plugins if plugin["type"] == "tulle" or _is_multus(plugin)]

    @property
    def calls_tulle(self) -> bool:
        """Whether the chain has tulle, or only Multus. A lone Multus takes its default network from the API
        server, and that network may be tulle.
        """
        return self.has("tulle") or (bool(self.plugins) and all(map(_is_multus, self.plugins)))


def has_capability(plugin: Description, name: str) -> bool:
    capabilities = plugin.get("capabilities")
    return isinstance(capabilities, dict) and bool(capabilities.get(name))


def active_chain() -> Chain:
    """The chain that the runtime uses, whose file sorts first. It has no plugins if there is no file."""
    return next(_chains(), Chain(NETWORKS / _TULLE_NETWORK, []))


def problems() -> list[Problem]:
    """A problem for each network that sorts before tulle's and does not call tulle."""
    found = []
    for chain in _chains():
        if chain.calls_tulle or chain.file.name >= _TULLE_NETWORK:
            break
        found.append(
            Problem(
                Code.KUBE_CNI_UNUSED,
                f"new pods do not use tulle, because {chain.file} comes first",
                "remove that file from the node",
            )
        )
    return found


class UncalledPlugin:
    """Notices that pods wait for a network although the runtime has never called tulle's plugin.

    The runtime then probably looks for plugins or networks in other directories. This check needs no
    knowledge of a particular runtime.
    """

    def __init__(self) -> None:
        self.was_called = False
        self._waiting_since: dict[str, float] = {}  # by pod key

    def observe(self, pods: Iterable[Pod], now: float) -> None:
        """Note which of this node's ``pods`` wait for their network, and since when."""
        waiting = () if self.was_called else (pod.key for pod in pods if pod.waits_for_network)
        self._waiting_since = {key: self._waiting_since.get(key, now) for key in waiting}

    def problems(self, now: float) -> list[Problem]:
        late = sorted(key for key, since in self._waiting_since.items() if now - since >= MAX_UNCALLED)
        if self.was_called or not late:
            return []
        known = containerd_config.plugin_directories(_HOST)
        hint = f" ({containerd_config.DIRECTORY} has {', '.join(known)})" if known else ""
        return [
            Problem(
                Code.KUBE_CNI_UNUSED,
                f"the pod {late[0]} waits, and the container runtime has not called tulle's CNI plugin.",
                f"If `kubectl describe pod` blames the network, set {installation.cni_settings()}"
                f" to the runtime's directories{hint}",
            )
        ]


def network_files() -> list[Path]:
    return sorted(path for path in NETWORKS.glob("*") if path.suffix in (".conf", ".conflist", ".json"))


def _chains() -> Iterator[Chain]:
    networks = {file: _read(file) for file in network_files()}
    for file, network in networks.items():
        plugins = entries(network)
        delegates = [
            plugin
            for multus in filter(_is_multus, plugins)
            for delegate in _delegates(multus, networks)
            for plugin in entries(delegate)
        ]
        yield Chain(file, plugins + delegates)


def _delegates(multus: Description, networks: Mapping[Path, Any]) -> list[Any]:
    """The default networks of Multus: embedded, or specified by file or by name."""
    if isinstance(embedded := multus.get("delegates"), list):
        return embedded
    wanted = str(multus.get("clusterNetwork"))
    return [
        network
        for file, network in networks.items()
        if Path(wanted).name == file.name or (isinstance(network, dict) and network.get("name") == wanted)
    ]


def _is_multus(plugin: Description) -> bool:
    return _MULTUS.match(plugin["type"]) is not None


def _read(file: Path) -> Any:
    try:
        return json.loads(file.read_bytes())
    except (OSError, ValueError) as error:
        log.debug("%s cannot be read: %s", file, error)
        return None
