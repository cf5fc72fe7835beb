"""The commands ``token ls`` and ``token rm``, which list and cancel join tokens."""

import json
from datetime import timedelta
from typing import Any

import click

from tulle.cli.completion import complete_tokens
from tulle.cli.session import (
    JOIN_TOKEN,
    Session,
    checked,
    inform,
    json_option,
    note,
    pass_session,
    say_json,
    say_result,
    say_table,
)
from tulle.membership.invitation import parse_invitation, token_id


@click.command()
@json_option()
@pass_session
def list_tokens(session: Session, as_json: bool) -> None:
    """List the join tokens that can still be used, from all hosts. Their secrets are stored nowhere."""
    response = session.client.get_json("join-tokens")
    if as_json:
        say_json(response)
        return
    rows = [
        (
            token["id"],
            _type(token),
            token["created_by"],
            str(timedelta(seconds=token["seconds_left"])),
            ", ".join(token["hosts"]) or "-",
        )
        for token in response["tokens"]
    ]
    say_table([("ID", "TYPE", "CREATED BY", "EXPIRES IN", "ADMITTED"), *rows])


def _type(token: dict[str, Any]) -> str:
    uses, lease = "reusable" if token["reusable"] else "one host", token.get("lease_seconds")
    return f"{uses}, ephemeral (lease {timedelta(seconds=lease)})" if lease else uses


@click.command()
@click.argument("token", shell_complete=complete_tokens)
@click.option("--revoke", is_flag=True, help="Also expel all ephemeral hosts that have joined with it.")
@json_option()
@pass_session
def remove(session: Session, token: str, revoke: bool, as_json: bool) -> None:
    """Cancel a join token on all hosts. TOKEN is its ID, or the token itself.

    Without --revoke, hosts that have joined with it stay members; `host revoke` expels them.
    """
    if not token.strip():
        raise click.UsageError("the ID is empty; `token ls` lists all")
    if JOIN_TOKEN.search(token):
        token = token_id(checked(parse_invitation, token).proof.public)
    query = {"revoke": "true"} if revoke else {}
    response = json.loads(session.client.request("DELETE", ["join-tokens", token], query).text)
    if as_json:
        say_result(True, response)
        return
    inform(f"the join token {response['id']} is cancelled")
    if revoke:
        inform(f"expelled: {', '.join(response.get('revoked', ())) or 'no host'}")
    if response["unreachable"]:
        note(f"warning: these hosts accept it until they are reachable: {', '.join(response['unreachable'])}")
