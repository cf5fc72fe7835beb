"""The commands ``daemon stop`` and ``cluster leave``, which are also ``weave stop`` and ``weave reset``."""

import os
import sys

import click

from tulle.api.client import Client, NotRunning, Refused
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli.commands.projects import data_that_would_leave
from tulle.cli.daemon_process import wait_until_exited
from tulle.cli.interruptions import despite_hangup
from tulle.cli.program_name import TULLE, WEAVE
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.session import (
    DEFAULT_STATE_DIR,
    Session,
    inform,
    json_option,
    may_be_missing,
    note,
    pass_session,
    say_result,
    text_output,
)
from tulle.errors import UserError
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.text import some_of


@click.command()
@json_option()
@pass_session
def stop(session: Session, as_json: bool) -> None:
    """Stop the daemon. For the service, use `down`.

    Containers keep their interfaces and addresses, and the next daemon takes them over. Meanwhile the kernel
    keeps forwarding (wireguard, fastdp). DNS for this host's containers and the userspace transport (sleeve)
    stop.
    """
    client = session.client
    pid = client.pid()  # None if no daemon responds
    was_starting = pid is None and _stop_starting_service(session)
    if not was_starting:
        with may_be_missing(session, NotRunning):  # as ``weave``, a missing daemon only causes a note
            client.post("stop")
            wait_until_exited(client, pid)
    if session.personality is WEAVE and service.manages(session) and os.path.lexists(systemctl.AT_BOOT):
        systemctl.set_enabled(False)  # as with Weave Net, whose stopped router does not start at boot
    if as_json:
        say_result(was_starting or pid is not None)


def _stop_starting_service(session: Session) -> bool:
    """Stop the service if systemd is starting or restarting it. Returns whether it was stopped.

    In that state there may be no daemon that could take the request to stop.
    """
    is_starting = os.geteuid() == 0 and service.manages(session) and systemctl.is_starting()
    if is_starting:
        systemctl.stop()
    return is_starting


@click.command()
@click.option("--force", is_flag=True, help="Even if no other host can take over the addresses.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask, even if containers are connected.")
@json_option()
@pass_session
def leave(session: Session, force: bool, yes: bool, as_json: bool) -> None:
    """Leave the cluster, and hand this host's addresses to other hosts.

    This stops the daemon, and removes its interfaces, firewall rules, networks and state. Containers lose
    their tulle interfaces, and are listed with the commands that connect them again. The installed package
    and /etc/default/tulle stay. It lists the data that other hosts would lose. On a terminal, it asks first
    if there is any, or if containers are connected.

    Run it while the daemon runs: otherwise the addresses stay reserved until `host rm` is run for this host.
    """
    service.adopt_settings(session)  # the session gets the service's socket and state directory
    if session.personality is TULLE:  # `weave reset` never asks
        lost_data = data_that_would_leave(session.client)
        _note_all(lost_data)
        if not yes and _is_interactive():
            _confirm_losses(session, loses_data=bool(lost_data))
    password_file = os.path.join(session.state_dir, "password")
    is_service = session.socket == DEFAULT_SOCKET or service.manages(session)
    starts_at_boot = is_service and os.path.lexists(systemctl.AT_BOOT)
    is_weave = session.personality is WEAVE
    # Leaving deletes the password file. Unless the settings have another password, the service would then
    # fail at each boot, so it is disabled. `weave reset` always disables it.
    disables_service = starts_at_boot and (
        is_weave or not service_settings.has_password(except_file=password_file)
    )
    # Leaving cannot be undone, so SIGHUP is ignored. With --json, text goes to standard error.
    with despite_hangup(), text_output(as_json):
        if disables_service:  # first, in case the command is interrupted after the host has left
            systemctl.set_enabled(False)
        try:
            modified = _leave(session, force)
        except Refused:  # the host stays in the cluster
            if disables_service:
                systemctl.set_enabled(True)
            raise
        if is_service and service_settings.variables().get("TULLE_PASSWORD_FILE") == password_file:
            service_settings.change_settings({"TULLE_PASSWORD_FILE": None})
        if is_weave and service.manages(session):
            service_settings.forget_launch()
    service.note_gwbridge()  # warns if docker_gwbridge still depends on tulle's firewall rules
    if disables_service and not is_weave:
        note("the service tulle does not start at boot any more; `tulle init` and `tulle join` change that")
    elif starts_at_boot and not is_weave:
        note("the service tulle still starts at boot, as a new host; `tulle down` ends that")
    if as_json:
        say_result(modified)


def _is_interactive() -> bool:
    """Whether a user would see a question and can answer it."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))


def _confirm_losses(session: Session, *, loses_data: bool) -> None:
    """Ask for confirmation if containers may be connected or data would be lost. Raises UserError on "no"."""
    try:
        connected = [entry for entry in session.client.get_json("ps") if entry["Container"] != EXPOSED_HOST]
    except NotRunning:
        if not service.has_bridge(session):
            return
        note("no daemon is running, but containers may still be connected, and would lose their network")
    else:
        if names := sorted({entry.get("Name") or entry["Container"] for entry in connected}):
            note(f"these containers would lose their network: {some_of(names)}")
        elif not loses_data:
            return
    if not click.confirm("leave the cluster, and delete this host's state?", err=True):
        raise UserError("nothing was changed")


def _is_encrypted(session: Session) -> bool:
    """Whether this host is in an encrypted cluster, judging by its files.

    With the default socket, the default state directory is checked too, because the request goes to the
    daemon on that socket, whatever ``--state-dir`` says.
    """
    from tulle.host.state import safeguards

    directories = [session.state_dir]
    if session.socket == DEFAULT_SOCKET:
        directories.append(DEFAULT_STATE_DIR)
    return any(os.path.exists(f"{path}/password") or safeguards.is_encrypted(path) for path in directories)


def _leave(session: Session, force: bool) -> bool:
    """Make the daemon leave the cluster, or clean up if none runs. Returns whether anything was removed."""
    from tulle.daemon.state.cut_off import CutOffContainers, instructions

    client = session.client
    cut_off = CutOffContainers(session.state_dir)  # the containers that leaving disconnects
    try:
        pid = client.pid()  # 0 if the daemon is in another PID namespace
        losses = _notes_about_losses(client) if _is_encrypted(session) else []
        response = client.request("POST", ["reset"], {"force": "true"} if force else {}, wait=True)
    except NotRunning:
        modified = remove_leftovers(session)
        inform("no daemon was running, so the other hosts do not know that this host has left")
        _note_all(instructions(cut_off.read()))
        return modified
    # Print before waiting: if this command runs in tulle's own container, it exits with the daemon.
    _note_all([*instructions(cut_off.read()), *response.text.splitlines(), *losses])
    wait_until_exited(client, pid)
    has_adopted_settings = session.service_flags is not None  # ``service.adopt_settings`` sets them
    if pid and os.path.exists(f"{session.state_dir}/tulle.db") and has_adopted_settings:
        raise UserError(
            f"the daemon has exited, but its state is still in {session.state_dir}; repeat this command"
        )
    return True


def _note_all(lines: list[str]) -> None:
    for line in lines:
        note(line)


def _notes_about_losses(client: Client) -> list[str]:
    """Notes about what leaves with this host: its reusable join tokens, and the VPN clients that it added.

    Such a token may still be in use, for example in a cloud's launch template.
    """
    try:
        tokens = [token for token in client.get_json("join-tokens")["tokens"] if token["reusable"]]
        vpn_clients = client.get_json("clients")["clients"]
        router = client.get_json("report")["Router"]
    except UserError:  # no error may prevent leaving
        return []
    # The API may refer to this host by its host name, its peer ID, or both.
    own_names = router["NickName"], router["Name"], f"{router['NickName']} ({router['Name']})"
    notes = []
    if ended := [token["id"] for token in tokens if token["created_by"] in own_names]:
        notes.append(
            f"this host's reusable join tokens have ended: {', '.join(ended)}; replace them with `tulle"
            " host invite` on another host"
        )
    if removed := [vpn_client["name"] for vpn_client in vpn_clients if vpn_client["added_by"] in own_names]:
        notes.append(
            f"the VPN clients that this host added are removed: {', '.join(removed)}; add them again with"
            " `tulle client add` on another host"
        )
    return notes


def remove_leftovers(session: Session) -> bool:
    """Without a daemon, remove its kernel objects and its state. Returns whether there was anything."""
    import asyncio

    from tulle.config.options import parse_options
    from tulle.daemon.cleanup import remove_everything

    if service.manages(session):
        systemctl.stop()  # systemd may be restarting a failing daemon, which would write new state
    service.require_no_daemon(session)
    has_state = any(os.path.exists(f"{session.state_dir}/{name}") for name in ("tulle.db", "password"))
    has_leftovers = has_state or service.has_bridge(session)
    warnings = asyncio.run(remove_everything(parse_options(session.launch_flags)))
    _note_all(warnings)
    return has_leftovers
