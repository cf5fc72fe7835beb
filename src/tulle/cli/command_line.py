"""Runs one command line with click, and turns every exception into one line of text and an exit status.

Exit status 0: success; 1: the command failed; 2: wrong arguments; 130: interrupted.
"""

import contextlib
import errno
import os
import sys
from collections.abc import Sequence

import click

from tulle.cli.click_commands import Cli
from tulle.cli.program_name import Personality
from tulle.cli.session import JOIN_TOKEN, discard
from tulle.control_characters import escape_lines
from tulle.errors import StorageError, UserError, shortage

CANNOT = 1
MISUSED = 2
INTERRUPTED = 130


def run(personality: Personality, arguments: Sequence[str]) -> int:
    """Run one command line; returns the exit status. ``personality``: whether it runs as tulle or weave."""
    name = personality.command
    try:
        result = Cli(personality).main(list(arguments), prog_name=name, standalone_mode=False)
        if sys.stdout is not None:
            sys.stdout.flush()
        return result if isinstance(result, int) else 0
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message(), err=True)
        return MISUSED
    except click.UsageError as error:
        from tulle.cli.other_words import explained

        where = _typed_command(error.ctx) if error.ctx else name
        return _fail(where, f"{_one_line(explained(error))} (see `{where} --help`)", MISUSED)
    except (UserError, StorageError) as error:
        return _fail(name, _one_line(str(error)), CANNOT)
    except click.Abort, KeyboardInterrupt:
        return _fail(name, "interrupted", INTERRUPTED)
    except click.ClickException as error:
        return _fail(name, _one_line(error.format_message()), CANNOT)
    except OSError as error:
        return failed(name, error)
    except Exception as error:
        if os.environ.get(f"{personality.environment}_DEBUG"):
            import traceback

            traceback.print_exc()
        hint = f"set {personality.environment}_DEBUG=1 to see where"
        return _fail(name, f"internal error, {type(error).__name__}: {_one_line(str(error))}; {hint}", CANNOT)


def failed(name: str, error: OSError) -> int:
    """Report an OSError, which may come from writing the output itself. Returns the exit status."""
    # An error without a file name may come from standard output. Its flush at exit would then fail again.
    if sys.stdout is not None and error.filename is None:
        discard(sys.stdout)
    if isinstance(error, BrokenPipeError):
        return CANNOT
    return _fail(name, _one_line(_explained(error)), CANNOT)


def _typed_command(ctx: click.Context) -> str:
    """The command that the user typed, even if the error is from another command that it has invoked."""
    while ctx.parent is not None and not isinstance(ctx.parent.command, click.Group):
        ctx = ctx.parent
    return ctx.command_path


def _fail(where: str, text: str, status: int) -> int:
    """Print the error after the command's name (``where``), and return ``status``.

    Under systemd, the line gets the journal's priority for errors, and systemd is told the reason.
    """
    text = escape_lines(JOIN_TOKEN.sub("(a join token)", text))
    line = f"{where}: {text}"
    if "JOURNAL_STREAM" in os.environ:
        from logging import ERROR

        from tulle.daemon.journald import is_journal, with_priority

        line = with_priority(ERROR, line) if is_journal(sys.stderr) else line
    if "NOTIFY_SOCKET" in os.environ:
        from tulle.daemon.notify import notify_failure

        notify_failure(text)
    with contextlib.suppress(OSError, ValueError):  # standard error may be closed
        click.echo(line, err=True)
    return status


def _explained(error: OSError) -> str:
    """The message for an OSError. A ``shortage`` of memory, files or threads has a message of its own."""
    place = f": {error.filename}" if error.filename is not None else ""
    needs_root = error.errno in (errno.EPERM, errno.EACCES) and os.geteuid() != 0
    text = shortage(error) or (f"{error.strerror or error}".lower() + place)
    return f"{text}; run this command as root" if needs_root else text


def _one_line(text: str) -> str:
    return " ".join(text.split()).removesuffix(".")
