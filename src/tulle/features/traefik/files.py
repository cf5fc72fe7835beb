"""Writes the dynamic configuration into the directories that Traefik containers mount, and keeps a copy of
the other hosts' backends on disk.

All file access here blocks, and writing raises OSError.
"""

import errno
import logging
import os
import re
import stat
from collections.abc import Mapping
from pathlib import Path

import msgspec

from tulle.features.traefik.schema import Offer
from tulle.host.state.atomic_files import replace_file
from tulle.host.system.paths import path_exists
from tulle.mesh.peername import PeerName
from tulle.resources.traefik import Options

log = logging.getLogger(__name__)

CONFIGURATION = "tulle.yml"
OFFERS = "traefik.json"
"""The other hosts' lists of backends (*offers*). With this copy, their backends keep serving even if this
daemon restarts while their daemons are down.
"""
_DIRECTORY = re.compile(r"traefik(-[\w.-]+)?")
_HEADER = b"# tulle generates this file from container labels, and overwrites changes.\n"


def encode(configuration: Options) -> bytes:
    """The content of the configuration file: JSON, which is valid YAML.

    Traefik runs the file as a Go template (``CreateConfiguration`` in Traefik 3.5's pkg/provider/file), so a
    ``{{`` in a label would begin a template action. JSON has ``{{`` only inside strings, where it can be
    escaped.
    """
    text = msgspec.json.format(msgspec.json.encode(configuration))
    return _HEADER + text.replace(b"{{", rb"\u007b\u007b") + b"\n"


class Files:
    """The ``traefik`` and ``traefik-NAME`` directories in the state directory, and the file of offers."""

    def __init__(self, state_dir: str) -> None:
        self._state_dir = Path(state_dir)

    def is_for_traefik(self, directory: Path) -> bool:
        return directory.parent == self._state_dir and bool(_DIRECTORY.fullmatch(directory.name))

    def has_configuration(self, directory: Path) -> bool:
        return path_exists(directory / CONFIGURATION)

    def write(self, configurations: Mapping[Path, bytes], offers: Mapping[PeerName, Offer]) -> None:
        """Write the configuration file of each of these directories, and delete the files of all others.

        The directories themselves stay, because a container would keep a deleted directory mounted.
        """
        for directory, data in configurations.items():
            directory.mkdir(exist_ok=True)
            # Traefik may run as any user, so the file should be world-readable. It can contain passwords, so
            # that is safe only if the state directory keeps this host's other users out.
            is_shielded = not self._state_dir.stat().st_mode & (stat.S_IXGRP | stat.S_IXOTH)
            _update(directory / CONFIGURATION, data, 0o644 if is_shielded else 0o600)
        for file in self._state_dir.glob(f"traefik*/{CONFIGURATION}"):
            if self.is_for_traefik(file.parent) and file.parent not in configurations:
                file.unlink()
        saved = self._state_dir / OFFERS
        if configurations:
            _update(saved, msgspec.json.encode(offers), 0o600)
        elif path_exists(saved):  # a read-only disk refuses to delete even a missing file
            saved.unlink()

    def remove(self) -> None:
        self.write({}, {})

    def read_offers(self) -> dict[PeerName, Offer]:
        file = self._state_dir / OFFERS
        try:
            return msgspec.json.decode(file.read_bytes(), type=dict[PeerName, Offer])
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("%s is ignored, so Traefik waits for the labels of other hosts: %s", file, error)
            return {}


def _update(file: Path, data: bytes, mode: int) -> None:
    """Write a file unless it has this content already, because each write makes Traefik reload.

    There is no fsync, because a failover must not wait for the disk.
    """
    is_ours = path_exists(file) and file.lstat().st_mode == (stat.S_IFREG | mode)
    current = file.read_bytes() if is_ours else b""
    padded = data.ljust(len(current))  # the overwrite below may have left trailing spaces
    if padded == current:
        return
    try:
        replace_file(file, data, mode, sync=False)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT) or len(data) > len(current):
            raise
        # The disk is full, so overwrite the file in place. A failover only removes servers, so it fits.
        with open(os.open(file, os.O_WRONLY | os.O_NOFOLLOW), "wb") as opened:
            opened.write(padded)
