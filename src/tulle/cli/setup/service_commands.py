"""The commands that start and stop the systemd service: ``up`` and ``down``.

``--socket`` can select a daemon that is not the service. ``up`` refuses that (``check_selected``). ``down``
then stops that daemon, and leaves the service alone (``manages`` is false). If the command is for the
service, ``adopt_settings`` gives the session the paths that are configured for it.
"""

from pathlib import Path

import click

from tulle import __version__
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.service_options import current_options
from tulle.cli.session import Session, inform, json_option, note, pass_session, say_result, text_output
from tulle.cli.setup.admission import UNAUTHENTICATED
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.host.system.paths import path_exists


@click.command()
@json_option()
@pass_session
def up(session: Session, as_json: bool) -> None:
    """Start the service, now and at boot. On a new host, use `init` or `join` instead.

    A service that still runs another version is restarted. `set` changes its options.
    """
    service.need_root("up")
    service.check_selected(session)
    service.adopt_settings(session)
    state_dir = service.state_dir_of(session)
    has_state = any(path_exists(Path(state_dir, name)) for name in ("tulle.db", "password"))
    allows_unauthenticated = "unauthenticated" in current_options(service_settings.effective_variables())
    if not (has_state or service_settings.has_credentials() or allows_unauthenticated):
        if safeguards.is_encrypted(state_dir):
            raise UserError(service.lost_state(state_dir))
        raise UserError(
            "this host is in no cluster yet: `tulle init` starts an encrypted cluster, and `tulle host"
            " invite` on a host of an existing one prints the `tulle join` command"
        )
    if systemctl.is_active() and systemctl.is_enabled() and not _runs_another_version(session):
        _print_result(
            "the service tulle is already running; `tulle status` shows its state", as_json, modified=False
        )
        return
    service.install(session, peers=(), invitation=None, shared={})  # enables and starts it, as configured
    _print_running(session, as_json)


@click.command()
@json_option()
@pass_session
def down(session: Session, as_json: bool) -> None:
    """Stop the service, and do not start it at boot.

    Kernel tunnels keep forwarding. But this host's containers resolve no container names, and traffic over
    the userspace transport (sleeve) stops.

    If no container is connected, interfaces and firewall rules are removed too. Addresses, names and settings
    are kept for `up`; `cluster leave` leaves the cluster for good.
    """
    service.need_root("down")
    was_in_use = service.manages(session) and systemctl.is_in_use()
    if service.manages(session):
        service.uninstall()  # stops and disables it
    service.adopt_settings(session)  # only now: it fails on invalid settings, which must not prevent the stop
    # The JSON result says "modified" if the service, the daemon or the bridge has changed.
    before = was_in_use, session.client.is_running(), service.has_bridge(session)
    pid = session.client.pid()
    if pid is not None and not service.is_own_process(pid):
        note(f"the daemon of another installation still runs (process {pid})")
    else:
        with text_output(as_json):
            if connected := service.shut_down(session):
                inform(f"the daemon is stopped; {connected} containers stay connected")
            else:
                inform("the daemon is stopped, and its interfaces and rules are removed")
            service.note_gwbridge()  # warns if docker_gwbridge still depends on tulle's firewall rules
    if as_json:
        is_in_use = service.manages(session) and systemctl.is_in_use()
        after = is_in_use, session.client.is_running(), service.has_bridge(session)
        say_result(after != before)


def _print_running(session: Session, as_json: bool) -> None:
    _print_result(service.RUNNING, as_json, modified=True)
    if service.is_unauthenticated(session):
        note(UNAUTHENTICATED)


def _print_result(text: str, as_json: bool, modified: bool) -> None:
    if as_json:
        say_result(modified)
    else:
        inform(text)


def _runs_another_version(session: Session) -> bool:
    return session.client.is_running() and session.client.get_json("report")["Version"] != __version__
