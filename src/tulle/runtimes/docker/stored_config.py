"""Reads a container's configuration from Docker's data root, for the time in which the API does not tell it.

``inspect`` blocks while a container starts, and Docker's list lacks host names and exposed ports. Docker
stores the configuration when it creates a container, and replaces that file atomically (``toDisk`` in moby
28's container/container.go).
"""

import logging
from pathlib import Path

import msgspec

from tulle.runtimes.docker.client import Config

log = logging.getLogger(__name__)


class _Stored(msgspec.Struct, frozen=True, rename="pascal"):
    config: Config


def stored_config(data_root: str, container_id: str) -> Config:
    """Empty if the daemon cannot see the data root. Blocking."""
    try:
        content = Path(data_root, "containers", container_id, "config.v2.json").read_bytes()
        return msgspec.json.decode(content, type=_Stored).config
    except (OSError, msgspec.DecodeError) as error:
        log.info("the configuration of the starting container %.12s is not known: %s", container_id, error)
        return Config()
