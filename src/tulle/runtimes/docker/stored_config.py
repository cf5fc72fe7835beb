"""Reads from Docker's data root what the API does not tell about a container.

``inspect`` blocks while a container starts, and Docker's list lacks host names and exposed ports. Neither
says whether a user has stopped the container. Docker stores the configuration when it creates a container,
and replaces that file atomically (``toDisk`` in moby 28's container/container.go).
"""

import logging
from pathlib import Path

import msgspec

from tulle.runtimes.docker.client import Config

log = logging.getLogger(__name__)


class _Stored(msgspec.Struct, frozen=True, rename="pascal"):
    config: Config
    has_been_manually_stopped: bool = False


def stored_config(data_root: str, container_id: str) -> Config:
    """Empty if the daemon cannot see the data root. Blocking."""
    stored = _read(data_root, container_id)
    return Config() if stored is None else stored.config


def was_stopped_by_user(data_root: str, container_id: str) -> bool | None:
    """Whether a user has sent any signal to a container in its last run (``killWithSignal`` in moby 28).

    None if the daemon cannot see the data root. Blocking.
    """
    stored = _read(data_root, container_id)
    return None if stored is None else stored.has_been_manually_stopped


def _read(data_root: str, container_id: str) -> _Stored | None:
    try:
        content = Path(data_root, "containers", container_id, "config.v2.json").read_bytes()
        return msgspec.json.decode(content, type=_Stored)
    except (OSError, msgspec.DecodeError) as error:
        log.info("the stored configuration of the container %.12s is not known: %s", container_id, error)
        return None
