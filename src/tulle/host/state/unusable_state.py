"""Refuses to start from a state file that cannot be read, such as an empty or compressed backup.

The file may belong to an encrypted cluster. Starting without it would form a new cluster instead, which is
unauthenticated unless a password happens to be configured.
"""

import sqlite3
from pathlib import Path

from tulle.errors import NoCredentials
from tulle.host.state import safeguards
from tulle.host.state.host_key_file import FILE as HOST_KEY_FILE
from tulle.host.state.store import STATE_FILE, why_unusable
from tulle.host.system.paths import path_exists


def refuse_unusable_state(state_dir: str, has_bridge: bool) -> None:
    """Raise NoCredentials if the state file is unusable, unless this machine has already run with that state.

    A host whose own file was damaged must still start, because its containers depend on the daemon. Such a
    host is recognized by its bridge, or by its host key file together with the mark of an encrypted cluster
    (``safeguards``).
    """
    file = Path(state_dir, STATE_FILE)
    is_encrypted_host = safeguards.is_encrypted(state_dir) and path_exists(Path(state_dir, HOST_KEY_FILE))
    if has_bridge or is_encrypted_host or not path_exists(file):
        return
    try:
        reason = why_unusable(file)
    except sqlite3.Error as error:
        if file.stat().st_size:
            # The disk is full or failing. It is safe to go on: on such a disk, ``Store`` opens only a file
            # that it can read.
            return
        reason = str(error)
    if reason:
        raise NoCredentials(
            f"{file} cannot be used ({reason}), so the daemon does not start: replace it with a complete,"
            " uncompressed backup, or remove it and run `tulle init` or `tulle join`"
        )
