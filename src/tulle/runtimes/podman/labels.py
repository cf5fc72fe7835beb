"""Reads the labels of Podman's containers, which it tells neither netavark's plugins nor those of CNI.

They come from its files: `podman inspect` would wait for a container that is being connected.
"""

import json
import sqlite3
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import msgspec

from tulle.errors import UserError
from tulle.runtimes.labels import Labels
from tulle.runtimes.podman import bolt
from tulle.runtimes.podman.names import storage_of

_TIMEOUT = 5.0
"""Seconds to wait while Podman writes."""


class _Container(msgspec.Struct):
    labels: dict[str, str] | None = None
    image: str = msgspec.field(name="rootfsImageID", default="")


def read_labels(container_id: str, prefix: str, root: Path = Path("/")) -> Labels:
    """The labels of a container, from its creation on; none if Podman does not have it. Its image is only
    read if one begins with ``prefix``. Blocking. Raises UserError."""
    try:
        storage = storage_of(root)
        stored = _stored(storage, container_id)
        container = msgspec.json.decode(stored or "{}", type=_Container)
        every = container.labels or {}
        is_needed = container.image and any(key.startswith(prefix) for key in every)
        return Labels.of(every, _of_image(storage, container.image) if is_needed else (), prefix)
    except (OSError, ValueError, RecursionError, sqlite3.Error, msgspec.MsgspecError) as error:
        raise UserError(f"the labels cannot be read from the files of Podman: {error}", 500) from error


def _stored(storage: Path, container_id: str) -> bytes | str | None:
    for file in filter(Path.exists, (storage / "db.sql", storage / "libpod/db.sql")):
        with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", _TIMEOUT, uri=True)) as database:
            for (text,) in database.execute("SELECT JSON FROM ContainerConfig WHERE ID = ?", [container_id]):
                found: bytes | str = text
                return found
    file = storage / "libpod/bolt_state.db"
    keys = b"ctr", container_id.encode(), b"config"
    return bolt.read_value(file, keys, _TIMEOUT) if file.exists() else None


def _of_image(storage: Path, image: str) -> list[tuple[str, str]]:
    """All keys with a text in the configuration of an image, whose author chooses its form. Podman also finds
    labels under "labels", and under keys that are there twice."""
    found: list[tuple[str, str]] = []

    def note(pairs: list[tuple[str, object]]) -> None:
        found.extend((key, value or "") for key, value in pairs if isinstance(value, str | None))

    name = b64encode(f"sha256:{image}".encode()).decode()
    for file in storage.glob(f"*-images/{image}/={name}"):
        json.loads(file.read_bytes().decode(errors="replace"), object_pairs_hook=note)
        return found
    raise FileNotFoundError(f"the image {image[:12]} is not in {storage}")
