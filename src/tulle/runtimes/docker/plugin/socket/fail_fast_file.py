"""Makes Docker fail immediately, and not after 15 seconds, if the driver's socket does not exist.

At boot, Docker looks for the driver of each network and container, first by its socket and then by a file in
/etc/docker/plugins. This module writes such a file, with a message for users in place of the address::

    {"Name": "tulle", "Addr": ": tulle is not running on this host; start it with ..."}

That address has no protocol before the colon. So Docker does not try to connect, and prints the address in
its error message (``LocalRegistry.Plugin`` and ``readPluginInfo`` in moby 28's pkg/plugins/discovery.go).

The driver is called ``tulle``, and ``plugin_name`` is its second name. Each name can have a file.
"""

import json
import logging
from pathlib import Path

from tulle.host.state.atomic_files import replace_file
from tulle.host.system.paths import path_exists
from tulle.runtimes.docker.plugin.driver_names import driver_names
from tulle.runtimes.docker.plugin.socket.responder import REFUSAL

DIRECTORY = Path("/etc/docker/plugins")
_NO_PROTOCOL = ": "

log = logging.getLogger(__name__)


def write(driver: str, directory: Path = DIRECTORY) -> None:
    """Write the file, unless another process wrote one for this driver."""
    path = directory / f"{driver}.json"
    wanted = {"Name": driver, "Addr": f"{_NO_PROTOCOL}{REFUSAL['Err']}"}
    try:
        # An empty file has nothing to keep, and a full disk may have left it.
        is_foreign = path_exists(path) and path.stat().st_size > 0 and not _is_ours(path)
        if path_exists(path.with_suffix(".spec")):  # Docker's other format, which tulle never writes
            _remove(path)
        elif not is_foreign:
            directory.mkdir(parents=True, exist_ok=True)
            replace_file(path, json.dumps(wanted).encode(), 0o644)
    except OSError as error:
        log.info("Docker will wait for tulle at boot: %s", error)


def exists(plugin_name: str, directory: Path = DIRECTORY) -> bool:
    """Whether a file of tulle exists. A stopping daemon leaves it only if Docker still has tulle networks."""
    return any(_is_ours(directory / f"{driver}.json") for driver in driver_names(plugin_name))


def remove(plugin_name: str, directory: Path = DIRECTORY) -> None:
    """Remove the files that tulle has written, for both names of the driver."""
    for driver in driver_names(plugin_name):
        _remove(directory / f"{driver}.json")


def _is_ours(path: Path) -> bool:
    try:
        return bool(json.loads(path.read_text())["Addr"].startswith(_NO_PROTOCOL))
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return False  # there is none, or it describes a driver in another way


def _remove(path: Path) -> None:
    try:
        if _is_ours(path):
            path.unlink()
    except OSError as error:
        log.warning("%s could not be removed: %s", path, error)
