"""The command ``help``: ``tulle help port add`` prints the same as ``tulle port add --help``."""

import click

from tulle.cli.completion import complete_commands
from tulle.cli.session import say


@click.command("help")
@click.argument("words", nargs=-1, metavar="[COMMAND]", shell_complete=complete_commands)
@click.pass_context
def help_command(ctx: click.Context, words: tuple[str, ...]) -> None:
    """Explain a command, or list all commands."""
    assert ctx.parent is not None
    inner, command = ctx.parent, ctx.parent.command
    for word in words:
        if not isinstance(command, click.Group):
            break
        # For an unknown word, ``resolve_command`` raises the usual error with its suggestions.
        subcommand = command.get_command(inner, word) or command.resolve_command(inner, [word])[1]
        assert subcommand is not None
        inner, command = click.Context(subcommand, info_name=word, parent=inner), subcommand
    say(command.get_help(inner))
