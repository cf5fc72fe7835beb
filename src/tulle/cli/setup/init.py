"""The command ``init``, which starts a new cluster on this host, by default an encrypted one.

``shared`` has the options that all hosts of the cluster must have in common, by field; None means not given.
"""

import os
import secrets
from collections.abc import Mapping
from pathlib import Path

import click

from tulle.cli.flags import shared_options, unauthenticated_option
from tulle.cli.password_file import read_new_password, read_password
from tulle.cli.service import service, service_settings
from tulle.cli.service.service_options import current_options
from tulle.cli.service.settings_file import PASSWORD, PEERS, SETTINGS, is_set, lost
from tulle.cli.session import Session, if_needed_option, inform, json_option, say_result, text_output
from tulle.cli.setup import new_host
from tulle.cli.setup.running_cluster import require_same_cluster
from tulle.cli.setup.uplink_mtu import lower_mtu
from tulle.cli.weave.running_router import refuse_beside_weave_net
from tulle.errors import UserError
from tulle.host.state import safeguards
from tulle.host.system.paths import path_exists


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

    The MTU is fitted to this host's default route. It is at most 1370, which also fits hosts with IPv6.
    """
    session: Session = ctx.obj
    if unauthenticated and password_file is not None:
        raise click.UsageError("give either a password or --unauthenticated, not both")
    service.need_root("init")
    service.adopt_settings(session)  # use the service's socket and state directory
    is_done = if_needed and session.client.is_running()  # then only check that nothing differs
    with text_output(as_json):
        if is_done:
            password = None if password_file is None else read_password(password_file)
            require_same_cluster(session, shared, encrypted=not unauthenticated, password=password)
            kind = "unauthenticated" if service.is_unauthenticated(session) else "encrypted"
            inform(f"this host is in an {kind} cluster already; nothing has changed")
        else:
            _start(ctx, session, shared, password_file, unauthenticated)
            _advise(unauthenticated)
    if as_json:
        say_result(not is_done)


def _start(
    ctx: click.Context,
    session: Session,
    shared: Mapping[str, str | None],
    password_file: str | None,
    unauthenticated: bool,
) -> None:
    """Start a new host, unless this host has traces of an earlier cluster."""
    state, password = Path(session.state_dir, "tulle.db"), Path(session.state_dir, "password")
    if path_exists(state) or session.client.is_running():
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
    if service.manages(session):  # the daemon will run as a systemd service, with that service's settings
        _check_settings()
    refuse_beside_weave_net()
    variables = service_settings.effective_variables() if service.manages(session) else os.environ
    if shared["mtu"] is None and "mtu" not in current_options(variables):
        shared = {**shared, "mtu": lower_mtu()}  # fits the default routes; None if there are none
    if unauthenticated:
        new_host.require_no_credentials(session)
        new_host.start(ctx, shared, unauthenticated=True)
    else:
        chosen = secrets.token_urlsafe(18) if password_file is None else read_new_password(password_file)
        new_host.start(ctx, shared, password=chosen)


def _advise(unauthenticated: bool) -> None:
    inform(
        "add hosts with `tulle host add root@HOST`, or run `tulle join --unauthenticated ADDRESS` on them"
        if unauthenticated
        else "only hosts that you add or invite can join: `tulle host add root@HOST`, or `tulle host invite`"
    )


def _check_settings() -> None:
    """Raise UserError if the service would join another cluster."""
    settings = service_settings.content()
    if service_settings.has_password() or lost(settings, PASSWORD):  # ``lost``: in a line that is ignored
        raise UserError(
            f"{SETTINGS} has the password of a cluster: `tulle up` joins that cluster; for a new one, remove"
            " the password and the peers first"
        )
    if is_set(settings, PEERS):
        raise UserError(
            f"{SETTINGS} has the peers of a cluster: `tulle host invite` on one of them prints the command to"
            " join it; for a new cluster, run `tulle set --unset peers` first"
        )
