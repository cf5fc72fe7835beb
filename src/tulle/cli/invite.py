"""The command ``host invite``, which prints a join token."""

import shlex

import click

from tulle.cli.program_name import TULLE
from tulle.cli.session import Session, json_option, note, pass_session, say, say_json


@click.command()
@click.option(
    "--hours",
    type=click.IntRange(1, 720),
    default=1,
    metavar="N",
    help="How long it is valid, up to 720.  [default: 1]",
)
@json_option()
@pass_session
def invite(session: Session, hours: int, as_json: bool, starter: str = "enable") -> None:
    """Print the command that joins a new host, with a join token instead of the password.

    Install tulle on that host, and run the command there. The token admits one host, and works even while
    this host is down. Keep it secret until it is used.
    """
    response = session.client.post("invite", body={"hours": hours})
    if as_json:
        say_json(response)
        return
    options = ["--invitation", response["invitation"], *response["options"], *response["peers"]]
    by_hand = shlex.join([session.personality.command, "launch", *options])
    valid = "1 hour" if hours == 1 else f"{hours} hours"
    note(f"run this on the new host within {valid}; it admits one host:")
    if session.personality is not TULLE:
        say(by_hand)
        return
    say(shlex.join([TULLE.command, starter, *options]))
    if starter == "enable":  # the released spelling, which hosts with version 0.6 understand too
        note(f"or this, if that host does not use systemd:\n{by_hand}")
