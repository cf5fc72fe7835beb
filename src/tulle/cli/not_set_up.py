"""``init`` and ``join`` on a host whose daemon was started before them (``features.membership.setup``).

State that nobody has used is discarded, so the host is new and takes any options. Otherwise, the running
daemon is encrypted or moved, and keeps its containers.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from tulle.cli import service, systemctl
from tulle.cli.daemon_process import wait_until_exited
from tulle.cli.lifecycle import remove_leftovers
from tulle.cli.session import Session, note
from tulle.host.state.store import STATE_FILE, Record, connect_existing, read_records


def awaits_setup(session: Session) -> bool:
    """Whether nobody has set this host up, and no other host has joined it."""
    if not (records := _records(session)):
        return False
    from tulle.features.membership.peer_keys import KEYS
    from tulle.features.membership.setup import NOT_SET_UP

    if NOT_SET_UP not in records or any(record.kind == KEYS for record in records):
        return False
    return not session.client.is_running() or len(session.client.get_json("report")["Hosts"]) == 1


def is_disposable(session: Session) -> bool:
    """A daemon that another supervisor runs is not: only that supervisor can start it again."""
    if not awaits_setup(session) or (session.client.is_running() and not service.runs_daemon(session)):
        return False
    from tulle.ipam.stored_addresses import HELD
    from tulle.names import stored_names
    from tulle.networks import stored_networks
    from tulle.resources import channel as settings

    of_users = {HELD, "attachment", stored_names.KIND, stored_networks.KIND, settings.KIND}
    return not any(record.kind in of_users for record in _records(session))


def discard(session: Session) -> None:
    """Make a disposable host new. Raises UserError."""
    if service.manages(session) and systemctl.is_enabled():
        systemctl.set_enabled(False)
    if (pid := session.client.pid()) is None:
        remove_leftovers(session)
        return
    session.client.post("reset", wait=True)
    wait_until_exited(session.client, pid)
    note("note: the unauthenticated service was not in use, and has been stopped")


def _records(session: Session) -> list[Record]:
    """None if the state is missing or cannot be read, so that such state is never discarded."""
    try:
        with closing(connect_existing(Path(session.state_dir, STATE_FILE))) as connection:
            return read_records(connection)
    except sqlite3.Error:
        return []
