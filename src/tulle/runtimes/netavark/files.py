"""Installs the netavark plugin for Podman, and writes a Podman network definition for each tulle network.

Definitions with another driver are never changed. If such a definition has the name of an isolated network,
the isolated network gets another name on this host (``engine_files.second_name``).
"""

import hashlib
import json
import logging
import re
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from tulle.host.system.paths import path_exists
from tulle.networks.network import SHARED, Network
from tulle.runtimes.engine_files import EngineFiles, names_here, read_networks
from tulle.runtimes.netavark.networks import changed_settings
from tulle.runtimes.podman import storage

log = logging.getLogger(__name__)

NETWORKS = "etc/containers/networks"
PLUGINS = ("usr/libexec/netavark", "usr/local/libexec/netavark")
"""Where the plugin is: tulle's distribution package uses the first directory, and the daemon the second."""

_DEFAULT_NETWORK = "podman"  # Podman has this network even without a definition file
_PODMAN = ("usr/bin/podman", "usr/local/bin/podman")
_NETAVARK = (
    "usr/local/libexec/podman/netavark",
    "usr/local/lib/podman/netavark",
    "usr/libexec/podman/netavark",
    "usr/lib/podman/netavark",
)
"""In the order in which Podman searches them."""
_FIRST_NETAVARK = (1, 6)
"""The first version that calls plugins (``PluginDriver`` in netavark's src/network/plugin.rs)."""


class PodmanFiles:
    """Installs and removes these files in Podman's directories.

    ``shared`` is the name of the shared network.
    """

    def __init__(self, files: EngineFiles, shared: str) -> None:
        self._files = files
        self._shared = shared
        self.offered: dict[str, Network] = {}
        """The isolated networks whose definitions Podman had after the last ``update``, by their names there.
        If such a file is missing, a user has removed the network. The entry then stays until
        ``removed_by_user`` reports it."""
        self.unreadable: dict[Path, str] = {}
        """The files that the last update left as they are, each with the reason."""
        self._calls_plugins_cache: dict[tuple[Path, float], bool] = {}
        """Whether netavark calls plugins, by its path and modification time."""

    @property
    def exists(self) -> bool:
        """Whether Podman is installed."""
        return any(map(self._files.exists, _PODMAN))

    @property
    def calls_plugins(self) -> bool:
        """Whether Podman is installed, with a netavark that calls plugins."""
        for place in _NETAVARK:
            path = self._files.root / place
            with suppress(FileNotFoundError):
                key = path, path.stat().st_mtime
                # An unknown version is not cached: ``netavark --version`` may have timed out on a busy host.
                if key not in self._calls_plugins_cache and (version := _version(path)):
                    self._calls_plugins_cache = {key: version >= _FIRST_NETAVARK}
                return self._calls_plugins_cache.get(key, False)
        return False

    @property
    def uses_cni(self) -> bool:
        """Whether Podman uses CNI. Without netavark, it has no choice."""
        if not any(map(self._files.exists, _NETAVARK)):
            return True
        try:
            return storage.network_backend(self._files.root) == "cni"
        except (OSError, ValueError) as error:  # Podman fails too, with its own message
            log.info("Podman's network backend is unknown: %s", error)
            return False

    @property
    def is_packaged(self) -> bool:
        """Whether the package has installed the plugin."""
        return self._files.exists(f"{PLUGINS[0]}/tulle")

    @property
    def has_plugin(self) -> bool:
        return self.calls_plugins and any(self._files.exists(f"{place}/tulle") for place in PLUGINS)

    def install(self, program: bytes) -> None:
        """Install the plugin, unless the package has done so."""
        if self.calls_plugins and not self.is_packaged:
            self._files.change(self._files.root / PLUGINS[1] / "tulle", program, 0o755)

    def remove(self) -> None:
        """Remove everything, but not what belongs to the package."""
        self._files.change(self._files.root / PLUGINS[1] / "tulle", None)
        for path, description in read_networks([self._files.root / NETWORKS], "json").described.items():
            if description.get("driver") == "tulle":
                self._files.change(path, None)

    def ignored(self) -> list[tuple[str, str, str]]:
        """The options in tulle's definitions that have no effect: the network, the option, and the remedy.

        Reads the files, because ``podman network update`` rewrites a file without changing its directory,
        so the daemon's polling does not notice it.
        """
        described = read_networks([self._files.root / NETWORKS], "json").described
        return [
            (path.stem, *each)
            for path, description in sorted(described.items())
            if description.get("driver") == "tulle"
            for each in changed_settings(description)
        ]

    def removed_by_user(self) -> list[Network]:
        """The isolated networks that a user has removed since the last update."""
        removed = [name for name in self.offered if not self._files.exists(f"{NETWORKS}/{name}.json")]
        if len(removed) == len(self.offered) and not self._files.exists(f"{NETWORKS}/{self._shared}.json"):
            return []  # all files are gone, as after `podman system reset`, which must not affect other hosts
        return [self.offered.pop(name) for name in removed]

    def update(self, networks: Iterable[Network]) -> None:
        """Write the definitions of these networks and of the shared network, and delete tulle's other ones.

        A definition that a user has just removed is not written again, so that ``removed_by_user`` finds it.
        """
        if not self.calls_plugins:
            return
        directory = self._files.root / NETWORKS
        described, unreadable = read_networks([directory], "json")
        installed = {path.stem: description for path, description in described.items()}
        # ``others`` and ``ours`` are the names that Podman has now, and ``wanted`` are those for tulle.
        others = {_DEFAULT_NETWORK, *(name for name in installed if installed[name].get("driver") != "tulle")}
        ours = installed.keys() - others
        wanted = names_here(networks, self._shared, others, ours)
        for name in ours - {self._shared, *wanted}:
            self._files.change(directory / f"{name}.json", None)
        # If none of tulle's files is left, as after `podman system reset`, no network counts as removed by a
        # user, so all are written again.
        offered_before = self.offered if ours else {}
        self.unreadable = {}
        for name, network in {self._shared: SHARED, **wanted}.items():
            path = directory / f"{name}.json"
            if path in unreadable:
                self.unreadable[path] = unreadable[path]
                continue
            is_just_removed = name in offered_before and not path_exists(path)
            # An existing definition stays, even if Podman wrote it, unless ``internal`` has changed.
            is_outdated = name in ours and installed[name].get("internal", False) != network.internal
            if is_outdated or (name not in installed and not is_just_removed):
                self._files.change(path, podman_network(name, network))
        self.offered = {
            name: network
            for name, network in wanted.items()
            if name in offered_before or path_exists(directory / f"{name}.json")
        }


def _version(netavark: Path) -> tuple[int, ...]:
    """The version of netavark; empty if it reports none."""
    try:
        said = subprocess.run([netavark, "--version"], capture_output=True, text=True, timeout=5, check=False)
    except (OSError, subprocess.SubprocessError) as error:
        log.info("%s does not tell its version: %s", netavark, error)
        return ()
    return tuple(map(int, re.findall(r"[0-9]+", said.stdout)[:2]))


def podman_network(name: str, network: Network) -> str:
    """The definition of a network for Podman. It turns Podman's own address allocation off."""
    described = {
        "name": name,
        "id": hashlib.sha256(name.encode()).hexdigest(),
        "driver": "tulle",
        "created": "2000-01-01T00:00:00Z",
        "ipv6_enabled": False,
        "internal": network.internal,
        "dns_enabled": False,
        "labels": network.labels,
        "options": network.options,
        "ipam_options": {"driver": "none"},
    }
    return json.dumps(described, indent=2) + "\n"
