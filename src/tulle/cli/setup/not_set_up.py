"""Lets ``init`` and ``join`` start afresh on a host that was upgraded before anybody had set it up.

Its daemon forms an unauthenticated cluster of one host, and its state has the marker ``NOT_SET_UP``
(``features/membership/setup.py``).

If that daemon has stored nothing for a user, this module discards its state, so the host is new and takes any
options. Otherwise the commands keep the running daemon and its containers: ``init`` turns on encryption, and
``join`` moves the host into the other cluster.
"""

from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

from tulle.cli.commands.lifecycle import remove_leftovers
from tulle.cli.daemon_process import wait_until_exited
from tulle.cli.service import service, systemctl
from tulle.cli.service.forgotten_peers import targets
from tulle.cli.service.stored_state import stored_records
from tulle.cli.session import Session, note
from tulle.errors import StorageError, UserError
from tulle.host.state.store import STATE_FILE, Store
from tulle.host.system.paths import path_exists


def awaits_setup(session: Session) -> bool:
    """Whether nobody has set this host up, and no other host has joined it."""
    if not (records := stored_records(session)):
        return False
    from tulle.features.membership.peer_keys import KEYS
    from tulle.features.membership.setup import NOT_SET_UP

    if NOT_SET_UP not in records or any(record.kind == KEYS for record in records):
        return False
    return not session.client.is_running() or len(session.client.get_json("report")["Hosts"]) == 1


def stay_unauthenticated(session: Session) -> None:
    """Remove the running daemon's marker, by repeating its current peers, or none, in a request."""
    peers = targets(session.client)
    session.client.request("POST", ["connect"], {"peer": peers} if peers else {"replace": "true"})


def is_disposable(session: Session) -> bool:
    """Whether the host awaits setup and has stored nothing for a user, so that its state can be discarded.

    A daemon that another supervisor runs is not disposable: only that supervisor can start it again.
    """
    if not awaits_setup(session) or (session.client.is_running() and not service.runs_daemon(session)):
        return False
    from tulle.ipam.stored_addresses import HELD
    from tulle.names import stored_names
    from tulle.networks import stored_networks
    from tulle.resources import channel as settings

    user_kinds = {HELD, "attachment", stored_names.KIND, stored_networks.KIND, settings.KIND}
    kinds = {record.kind for record in stored_records(session)}
    return bool(kinds) and kinds.isdisjoint(user_kinds)


@contextmanager
def discarded(session: Session) -> Generator[None]:
    """Make a disposable host new, and restore its service if the block fails. Raises UserError."""
    if not is_disposable(session):
        yield
        return
    was_enabled, pid = service.manages(session) and systemctl.is_enabled(), session.client.pid()
    try:
        if was_enabled:
            systemctl.set_enabled(False)
        if pid is None:
            remove_leftovers(session)
        else:
            session.client.post("reset", wait=True)
            wait_until_exited(session.client, pid)
        yield
    except BaseException:
        try:
            _restore(session, was_enabled, was_running=pid is not None)
        except (UserError, StorageError) as error:
            note(f"note: the unused, unauthenticated service could not be restored: {error}")
        raise


def _restore(session: Session, was_enabled: bool, was_running: bool) -> None:
    from tulle.features.membership.setup import NOT_SET_UP

    if was_running:
        systemctl.stop()  # it may still be removing its state
    if not path_exists(file := Path(session.state_dir, STATE_FILE)):
        # Without the marker, the daemon would refuse to start.
        with closing(Store(file)) as store:
            store.commit([NOT_SET_UP])
    if was_enabled:
        systemctl.set_enabled(True)
    if was_running:
        systemctl.restart()
