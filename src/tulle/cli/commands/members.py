"""The commands ``cluster rotate``, ``host revoke`` and ``cluster owner-key``, for encrypted clusters.

``rotate`` and ``revoke`` both change the cluster's password, and get a ``PasswordChange`` as their response.
``features/membership/schema.py`` explains its fields.
"""

import secrets
import shlex
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from datetime import datetime
from typing import Any

import click

from tulle.cli.commands.projects import note_lost_data
from tulle.cli.completion import complete_hosts
from tulle.cli.durations import seconds_of
from tulle.cli.password_file import read_new_password, read_secret
from tulle.cli.session import Session, checked, inform, json_option, note, pass_session, say, say_result
from tulle.errors import UserError


def _password_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options of ``rotate`` and ``revoke``."""
    for option in (
        json_option(),
        click.option("--force", is_flag=True, help="Even if that disconnects hosts that have no key."),
        click.option(
            "--password-file",
            metavar="FILE",
            help="Read the new password from the first line of a file; -: standard input.  [default: random]",
        ),
    ):
        command = option(command)
    return command


@click.command()
@_password_options
@pass_session
def rotate(session: Session, password_file: str | None, force: bool, as_json: bool) -> None:
    """Change the cluster's password on all hosts, without interrupting connections or traffic.

    Hosts that are off receive it when they return. Weave Net peers would be disconnected: the command lists
    them, and changes nothing without --force.
    """
    body = {"password": _password(password_file), "force": force}
    _print_result(session.client.post("rotate", body=body), as_json)


@click.command()
@click.argument("host", shell_complete=complete_hosts)
@click.option(
    "--since",
    metavar="TIME",
    help="What HOST did since then is ignored: 2026-01-31, 2026-01-31T14:00, or 30m, 2h, 7d ago.  [default:"
    " 1d; on a terminal, the command asks]",
)
@click.option(
    "--owner-key", metavar="FILE", help="Sign with the owner key in a file, too; -: standard input."
)
@_password_options
@pass_session
def revoke(
    session: Session,
    host: str,
    since: str | None,
    owner_key: str | None,
    password_file: str | None,
    force: bool,
    as_json: bool,
) -> None:
    """Expel a host from the cluster, and change the password of all others.

    HOST is a host name, an IP address, a peer ID or the fingerprint of a host key. All other hosts close
    their connections to HOST and drop its traffic as soon as they receive the revocation. The VPN clients
    that HOST added are removed, and all join tokens end. This cannot be undone: to admit HOST again, run
    `cluster leave` on it and join it as a new host.

    An attacker may have used HOST to admit other hosts. Hosts that only HOST admitted are expelled too if
    they joined since TIME. With --since, hosts that HOST has revoked or removed since then are members
    again.

    An ephemeral host has no password. Revoking it ends only the join token with which it came.
    """
    terms: dict[str, Any] = {}
    if owner_key is not None:
        terms["owner_key"] = _read_owner_key(owner_key)
    may_ask = not as_json and sys.stdin.isatty() and sys.stdout.isatty()
    if since is None and may_ask:
        since = _ask_since(session, host)
    if since is not None:
        terms["since"] = checked(_parse_time, since)
    body = {"host": host, "password": _password(password_file), "force": force, **terms}
    if may_ask:
        _confirm(session.client.post("revoke", body={**body, "preview": True}))
    response = session.client.post("revoke", body=body)
    _print_result(response, as_json, revoked=host)
    note_lost_data(session)


def _read_owner_key(path: str) -> str:
    """Read the owner key from a file. It may span several lines, if it was typed from paper.

    Lines after the end of the key are ignored.
    """
    from tulle.membership.owner_key import LENGTH

    key = ""
    for line in read_secret(path).splitlines():
        if sum(map(str.isalnum, key)) < LENGTH:
            key += line
    return key


@click.command("owner-key")
@json_option()
@pass_session
def owner_key(session: Session, as_json: bool) -> None:
    """Create the owner key, which outranks all hosts, and print it.

    With it, `host revoke --owner-key` works even against a compromised host that joined before all others.
    Keep it on paper or in a file, but on no host. Create it once per cluster, on the host that joined first.
    """
    from tulle.membership.owner_key import owner_key_text, parse_owner_key

    text = owner_key_text(secrets.token_bytes(32))
    public = b64encode(parse_owner_key(text).public).decode()
    session.client.post("owner-key", body={"public": public})
    note("keep this key on paper or in a file, but on no host; it is shown only once:")
    try:
        if as_json:
            say_result(True, {"owner_key": text})
        else:
            say(text)
    except OSError, UserError:
        note(text)  # the key must not get lost, because the cluster accepts no second one
        raise


def _ask_since(session: Session, host: str) -> str | None:
    """List the hosts that only ``host`` has admitted, and ask for the value of ``--since``.

    Returns None if the user accepts the default, or if there are no such hosts.
    """
    preview = session.client.post("revoke", body={"host": host, "preview": True})
    staying = preview.get("guests", [])
    excluded = preview.get("excluded", [])  # the others, which joined since the default TIME
    if not staying and not excluded:
        return None
    note(f"admitted only by {host}: {', '.join([*excluded, *staying])} (`status members` says when)")
    note(f"expelled too by default: {', '.join(excluded) or 'none of them'}")
    text: str = click.prompt(
        "or expel those that joined since (2h, 2026-01-31)", default="as above", err=True
    )
    return None if text == "as above" else text


def _confirm(preview: dict[str, Any]) -> None:
    """Ask for confirmation if the revocation would restore members or invalidate join tokens."""
    effects = {"restored": "these hosts become members again", "tokens": "these join tokens end"}
    lines = [f"{text}: {', '.join(preview[field])}" for field, text in effects.items() if preview.get(field)]
    for line in lines:
        note(line)
    if lines and not click.confirm("continue?", err=True):
        raise UserError("nothing was changed")


def _parse_time(text: str) -> float:
    """The Unix time of a date, a time, or a duration before now. Raises UserError."""
    if (seconds := seconds_of(text.strip().removesuffix(" ago"))) is not None:
        return time.time() - seconds
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError, OverflowError, OSError:
        raise UserError(
            f"{text!r} is no time: use 2026-01-31, 2026-01-31T14:00, or 30m, 2h, 7d ago"
        ) from None


def _password(path: str | None) -> str | None:
    return None if path is None else read_new_password(path)


def _print_result(response: dict[str, Any], as_json: bool, *, revoked: str = "") -> None:
    """Print a ``PasswordChange``. ``revoked``: the argument HOST of ``revoke``; "" for ``rotate``."""
    from tulle.mesh.peer_addresses import parse_ip_address

    if as_json:
        say_result(True, response)
        return
    file = response["password_file"]
    # 1. The revoked host.
    if not file:  # the password has not changed, which happens only if that host is ephemeral
        inform(f"The ephemeral host {revoked} is expelled. It never had the password.")
        for token in response.get("tokens", ()):
            inform(
                "If it is compromised, it may have joined under other names too;"
                f" `token rm --revoke {token}` expels all hosts of its join token."
            )
    elif parse_ip_address(revoked) is not None:  # `host rm` cannot find a revoked host by its address
        inform(f"{revoked} is revoked. `status` shows how to free its addresses.")
    elif revoked:
        inform(f"{revoked} is revoked. `host rm --force {revoked}` frees its addresses.")
    # 2. The new password, and the hosts that do not have it yet.
    if response.get("overtaken"):
        inform(f"Another host changed the password at the same time; that one is in {file}.")
    elif file:
        inform(f"The password was changed. On every {'other ' if revoked else ''}host, it is in {file}.")
    if response["outdated"]:
        inform(f"These hosts receive it when they can be reached: {', '.join(response['outdated'])}")
        if revoked:
            inform("Until then, the revoked host can still exchange traffic with their containers.")
    # 3. The other hosts.
    _print_effects_on_members(response, revoked)
    _print_disconnected(response["disconnected"], revoked)


def _print_effects_on_members(response: dict[str, Any], revoked: str) -> None:
    """Print what a revocation means for other hosts and for join tokens."""
    if response.get("senior"):
        inform(
            f"{revoked} joined before this host or admitted it, so an attacker who has it can expel this one"
            " instead. Against that, repeat the command on a host that joined earlier, or with --owner-key."
        )
    if response.get("excluded"):
        inform(f"Expelled too, because they were admitted by {revoked}: {', '.join(response['excluded'])}")
        inform("To admit one of them again, start it with the new password or a join token.")
    for field, text in (
        ("guests", "These were admitted by it and stay; `host revoke` them if they should not"),
        ("restored", "Members again, because it had revoked or removed them"),
    ):
        if response.get(field):
            inform(f"{text}: {', '.join(response[field])}")
    if response.get("kept_out"):
        inform(
            f"Still expelled, because {revoked} had revoked or removed them:"
            f" {', '.join(response['kept_out'])}. To bring them back, repeat the command on this host with"
            " --since and a time before those removals."
        )
    if response.get("tokens"):
        inform(
            f"These join tokens have ended; `host invite` creates new ones: {', '.join(response['tokens'])}"
        )
    if suspects := response.get("suspects"):
        inform(
            f"These hosts joined recently, possibly with the password of {revoked}. Revoke any unknown host:"
        )
        # Users paste these lines, and an interactive zsh does not treat # as a comment. So quote the name.
        for fingerprint, name in suspects.items():
            inform(f"  tulle host revoke {fingerprint}    # {shlex.quote(name)}")


def _print_disconnected(hosts: list[str], revoked: str) -> None:
    if hosts and revoked:
        inform(
            f"Disconnected, because they have no key: {', '.join(hosts)}. The revoked host"
            " can pose as such a host, so give the new password only to machines that you know."
        )
    elif hosts:
        inform(f"Restart these hosts with the new password: {', '.join(hosts)}")
