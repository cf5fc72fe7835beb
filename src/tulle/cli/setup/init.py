"""The command ``init``, which starts an encrypted cluster.

A daemon may be running already, on an upgraded host that *awaits setup* (``not_set_up``). If users have
stored nothing on it, it is *disposable*, and is replaced by a new host. Otherwise it is encrypted in place.
``shared`` holds the options that all hosts of the cluster must have in common.
"""

import os
import secrets
from collections.abc import Mapping
from pathlib import Path

import click

from tulle.cli.flags import shared_options, unauthenticated_option
from tulle.cli.interruptions import despite_hangup
from tulle.cli.password_file import read_new_password, read_password
from tulle.cli.service import service, service_settings
from tulle.cli.service.service_options import current_options
from tulle.cli.service.settings_file import PASSWORD, PEERS, SETTINGS, is_set, lost
from tulle.cli.session import Session, if_needed_option, inform, json_option, note, say_result, text_output
from tulle.cli.setup import new_host, not_set_up
from tulle.cli.setup.admission import UNAUTHENTICATED
from tulle.cli.setup.running_cluster import differing_options, how_to_set, require_same_cluster
from tulle.cli.setup.uplink_mtu import uplink_note
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.host.system.paths import path_exists
from tulle.mtu import DEFAULT_MTU


@click.command()
@click.option(
    "--password-file", metavar="FILE", help="Use this password; -: standard input.  [default: random]"
)
@unauthenticated_option
@shared_options
@if_needed_option()
@json_option()
@click.pass_context
def init(
    ctx: click.Context,
    /,
    password_file: str | None,
    unauthenticated: bool,
    if_needed: bool,
    as_json: bool,
    **shared: str | None,
) -> None:
    """Start an encrypted cluster on this host. Only hosts that you add or invite can join.

    The daemon runs as a service, which also starts at boot. `host add` and `host invite` admit further hosts,
    so nobody needs to know the cluster's random password.
    """
    session: Session = ctx.obj
    if unauthenticated and password_file is not None:
        raise click.UsageError("give either a password or --unauthenticated, not both")
    service.need_root("init")
    service.adopt_settings(session)
    is_running, awaits_setup = session.client.is_running(), not_set_up.awaits_setup(session)
    is_done = if_needed and is_running and not awaits_setup
    with text_output(as_json):
        if is_done:
            password = None if password_file is None else read_password(password_file)
            require_same_cluster(session, shared, encrypted=not unauthenticated, password=password)
            kind = "unauthenticated" if service.is_unauthenticated(session) else "encrypted"
            inform(f"this host is in an {kind} cluster already; nothing has changed")
        elif is_running and awaits_setup and not not_set_up.is_disposable(session):
            _set_up_in_place(session, shared, password_file, unauthenticated)
        else:
            _start(ctx, session, shared, password_file, unauthenticated)
        if not is_done:
            _advise(session, shared, unauthenticated)
    if as_json:
        say_result(not is_done)


def _set_up_in_place(
    session: Session, shared: Mapping[str, str | None], password_file: str | None, unauthenticated: bool
) -> None:
    """Keep the running daemon: encrypt it as ``cluster encrypt`` does, and set any chosen password."""
    from tulle.cli.commands.lock import wait_until_encrypted
    from tulle.cli.setup.set_options import apply_changes

    service.check_options((), None, shared)
    password = None if password_file is None else read_new_password(password_file)
    report, is_service = session.client.get_json("report"), service.runs_daemon(session)
    if words := differing_options(report, shared):
        if not is_service:
            raise UserError(f"the daemon runs with other options: {how_to_set(session, words)}")
        apply_changes(session, {field: value for field, value in shared.items() if value is not None})
    with despite_hangup():
        if unauthenticated:
            not_set_up.stay_unauthenticated(session)
            note(UNAUTHENTICATED)
        else:
            session.client.post("lock", body={"expected": [report["Router"]["Name"]]})
            wait_until_encrypted(session.client, members=1)
        if password is not None:
            session.client.post("rotate", body={"password": password})
        if is_service:
            service.install(session, (), None, {})


def _start(
    ctx: click.Context,
    session: Session,
    shared: Mapping[str, str | None],
    password_file: str | None,
    unauthenticated: bool,
) -> None:
    """Start a new host, unless this host has traces of an earlier cluster."""
    state, password = Path(session.state_dir, "tulle.db"), Path(session.state_dir, "password")
    if (path_exists(state) or session.client.is_running()) and not not_set_up.is_disposable(session):
        if not session.client.is_running():
            raise UserError(new_host.STOPPED)
        raise UserError(
            "this host is in a cluster already, which `tulle status` shows: `tulle cluster encrypt` encrypts"
            " an unauthenticated one, and `tulle cluster leave` leaves it"
        )
    if path_exists(password):
        raise UserError(
            f"{password} is the password of a cluster: `tulle join ADDRESS` joins that cluster; for a new"
            " one, remove the file first"
        )
    if safeguards.is_encrypted(session.state_dir):  # a marker that outlives a lost state file
        raise UserError(service.lost_state(session.state_dir))
    if service.manages(session):
        _check_settings()
        if "container_ipv6" not in current_options(service_settings.effective_variables()):
            # The daemon would choose this by itself. But after a downgrade, 0.15 reads only the settings.
            shared = {**shared, "container_ipv6": shared["container_ipv6"] or "on-request"}
    if unauthenticated:
        new_host.require_no_credentials(session)
        new_host.start(ctx, shared, unauthenticated=True)
    else:
        chosen = secrets.token_urlsafe(18) if password_file is None else read_new_password(password_file)
        new_host.start(ctx, shared, password=chosen)


def _advise(session: Session, shared: Mapping[str, str | None], unauthenticated: bool) -> None:
    variables = service_settings.effective_variables() if service.manages(session) else os.environ
    options = current_options(variables) | {field: value for field, value in shared.items() if value}
    inform(
        "add hosts with `tulle host add root@HOST`, or run `tulle join --unauthenticated ADDRESS` on them"
        if unauthenticated
        else "only hosts that you add or invite can join: `tulle host add root@HOST`, or `tulle host invite`"
    )
    if advice := uplink_note(int(str(options.get("mtu", DEFAULT_MTU)))):
        inform(advice)


def _check_settings() -> None:
    """Raise UserError if the service would join another cluster."""
    settings = service_settings.content()
    if service_settings.has_password() or lost(settings, PASSWORD):  # ``lost``: in an unreadable line
        raise UserError(
            f"{SETTINGS} has the password of a cluster: `tulle up` joins that cluster; for a new one, remove"
            " the password and the peers first"
        )
    if is_set(settings, PEERS):
        raise UserError(
            f"{SETTINGS} has the peers of a cluster: `tulle host invite` on one of them prints the command to"
            " join it; for a new cluster, run `tulle set --unset peers` first"
        )
