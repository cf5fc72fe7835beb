"""Makes Docker fail immediately, and not after 15 seconds, if the driver's socket does not exist.

At boot, Docker looks for the driver of each network and container, first by its socket and then by this file.
The file describes a driver whose address is the explanation for users. It has no protocol, so Docker does not
try to connect, and prints it in its error message (``LocalRegistry.Plugin`` and ``readPluginInfo`` in moby
28's pkg/plugins/discovery.go).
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
        if path_exists(path.with_suffix(".spec")):
            _remove(path)
        elif not is_foreign:
            directory.mkdir(parents=True, exist_ok=True)
            replace_file(path, json.dumps(wanted).encode(), 0o644)
    except OSError as error:
        log.info("Docker will wait for tulle at boot: %s", error)


def exists(plugin_name: str, directory: Path = DIRECTORY) -> bool:
    """Whether tulle has written a file. After a daemon has stopped, that means that Docker has networks."""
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
