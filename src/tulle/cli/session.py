"""What all commands share: the ``Session`` with the daemon's client, common options, and output.

Commands print results to standard output with the ``say`` functions, report what they have done with
``inform``, and print hints and warnings to standard error with ``note``.
"""

import json
import os
import re
import sys
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, redirect_stdout
from dataclasses import dataclass
from typing import Any, TextIO

import click

from tulle.api.client import Client
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.api.validation import check_name
from tulle.cli.program_name import WEAVE, Personality
from tulle.config.lists import split_list
from tulle.control_characters import escape_line, escape_lines
from tulle.errors import UserError

DEFAULT_STATE_DIR = "/var/lib/tulle"
JOIN_TOKEN = re.compile(r"tulle1[A-Za-z0-9_-]{30,}")
"""Matches a join token, or its beginning. No message may contain one, because output ends up in logs."""


@dataclass(slots=True)
class Session:
    """The context of one command: how the executable was called, and which daemon the command is for."""

    personality: Personality
    """The defaults for the executable's name, which is ``tulle``, or ``weave`` for Weave Net's scripts."""
    socket: str = DEFAULT_SOCKET
    state_dir: str = DEFAULT_STATE_DIR
    given: frozenset[str] = frozenset()
    """Which of ``socket`` and ``state_dir`` the user has specified."""
    service_flags: Mapping[str, str] | None = None
    """If the command is for the systemd service: the bridge, interface and plugin names in its settings.

    ``service.adopt_settings`` sets this.
    """

    @property
    def client(self) -> Client:
        return Client(self.socket, self.personality.command)

    @property
    def launch_flags(self) -> dict[str, str]:
        """The daemon's flags for this session: its paths, and the default or the service's names."""
        return {
            "bridge": self.personality.bridge,
            "interface": self.personality.interface,
            "dns_domain": self.personality.domain,
            "plugin_name": self.personality.network,
            **(self.service_flags or {}),
            "socket": self.socket or DEFAULT_SOCKET,
            "state_dir": self.state_dir or DEFAULT_STATE_DIR,
        }


pass_session = click.make_pass_decorator(Session)


class CheckedText(click.ParamType[Any]):
    """A click type that validates text with ``check``, which raises UserError. The value stays text."""

    def __init__(self, name: str, check: Callable[[str], object]) -> None:
        self.name = name
        self._check = check

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        checked(self._check, str(value), ctx)
        return value


class HostName(CheckedText):
    """A click type for a DNS name.

    ``web.`` becomes ``web``, because tulle does not treat a single label as a fully qualified name.
    """

    def __init__(self) -> None:
        super().__init__("name", check_name)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Check the name."""
        name: str = super().convert(value, param, ctx)
        return name if "." in name[:-1] else name.removesuffix(".")


def checked[Parsed](check: Callable[[str], Parsed], text: str, ctx: click.Context | None = None) -> Parsed:
    """Return ``check(text)``. A UserError becomes a usage error (exit status 2)."""
    try:
        return check(text)
    except UserError as error:
        raise click.UsageError(str(error), ctx) from None


@contextmanager
def may_be_missing(session: Session, *others: type[UserError]) -> Generator[None]:
    """Under the name ``weave``, print a note instead of failing if the block does not find something.

    That applies to errors with status 404, and to the types in ``others``. Under ``tulle``, all errors are
    raised.
    """
    try:
        yield
    except UserError as error:
        if session.personality is not WEAVE or not (error.status == 404 or isinstance(error, others)):
            raise
        note(f"note: {error}")


def say(text: str) -> None:
    """Print a result, with its control characters escaped."""
    say_raw(escape_lines(text))


def say_raw(text: str) -> None:
    """Print a result whose control characters are intended."""
    if sys.stdout is None:
        raise UserError("nothing can be printed: standard output is closed")
    click.echo(text, nl=bool(text) and not text.endswith("\n"))


def inform(text: str) -> None:
    """Print what a command has done. Unlike ``say``, this does not fail if the output cannot be written."""
    try:
        say(text)
    except UserError, OSError:
        if sys.stdout is not None:
            discard(sys.stdout)


def discard(stream: TextIO) -> None:
    """Redirect a broken stream to /dev/null, so that Python's flush at exit does not fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def say_table(rows: Sequence[Sequence[str]]) -> None:
    """Print rows in aligned columns; the first row is the header."""
    rows = [list(map(escape_line, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    say("\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows))


def say_json(value: Any) -> None:
    say(json.dumps(value, indent=4))


def say_result(modified: bool, fields: Mapping[str, Any] | None = None) -> None:
    """Print the JSON result of a command that changes something. ``modified``: whether it did."""
    say_json({**(fields or {}), "modified": modified})


def text_output(as_json: bool) -> AbstractContextManager[object]:
    """With ``--json``, the text that the block prints goes to standard error."""
    return redirect_stdout(sys.stderr) if as_json else nullcontext()


def note(text: str) -> None:
    """Print a message to standard error.

    A write error is ignored, because a closed terminal must not stop a command between two steps.
    """
    try:
        click.echo(escape_lines(text), err=True)
    except OSError:
        discard(sys.stderr)


def say_addresses(response: dict[str, list[str]], as_json: bool, modified: bool) -> None:
    """Print a response's addresses in one line without prefix lengths, or the complete response as JSON."""
    if as_json:
        say_result(modified, response)
    elif response["addresses"]:
        say(" ".join(address.partition("/")[0] for address in response["addresses"]))


def option_words(options: Mapping[str, str | None]) -> list[str]:
    """Convert options by field to command-line words such as ``--mtu=1300``. None values are left out."""
    return [f"--{field.replace('_', '-')}={value}" for field, value in options.items() if value is not None]


def json_option() -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def if_needed_option() -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """The option ``--if-needed``, which makes a command idempotent."""
    help_text = "Succeed without a change if the result is already there; fail if it differs."
    return click.option("--if-needed", is_flag=True, help=help_text)


def list_option(
    *names: str, check: Callable[[str], object] = str, **attributes: Any
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """A list option, which users may repeat, or separate by commas or spaces.

    ``check`` validates each item, and raises UserError.
    """

    def items(ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
        # An empty value becomes the item "", so that it can be rejected instead of being ignored.
        found = tuple(item for value in values for item in split_list(value) or [""])
        for item in found:
            checked(check, item, ctx)
        return found

    return click.option(*names, multiple=True, callback=items, **attributes)


def add_common_options(command: click.Command, fields: Iterable[str]) -> None:
    """Let a command accept ``--socket`` and ``--state-dir`` (``fields``) after its name too.

    Also give it a helpful error for excess arguments.
    """
    if not any(param.nargs == -1 for param in command.params if isinstance(param, click.Argument)):
        command.params.append(_Excess())
    known = {param.name for param in command.params}
    for field in fields:
        if field not in known:
            command.params.append(common_option(field, None, hidden=True))  # the top-level help has it


class _Excess(click.Argument):
    """A hidden last argument that catches excess words, and rejects them with a better error than click's."""

    def __init__(self) -> None:
        super().__init__(["excess"], nargs=-1, expose_value=False, callback=self._refuse)

    def get_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Leave these arguments out of the usage line."""
        return []

    @staticmethod
    def _refuse(ctx: click.Context, _param: click.Parameter, words: tuple[str, ...]) -> None:
        if words:
            from tulle.cli.other_words import excess

            raise excess(ctx, words[0])


def common_option(field: str, personality: Personality | None, hidden: bool = False) -> click.Option:
    """The option ``--socket`` or ``--state-dir``, which stores its value in the session.

    With a ``personality``, the option is also read from that personality's environment variable.
    """
    help_text = {
        "socket": f"Control socket of the daemon.  [default: {DEFAULT_SOCKET}]",
        "state_dir": f"Directory of the daemon's state and log.  [default: {DEFAULT_STATE_DIR}]",
    }[field]
    return click.Option(
        ["--" + field.replace("_", "-"), field],
        metavar="PATH",
        help=help_text,
        envvar=f"{personality.environment}_{field.upper()}" if personality else None,
        show_envvar=personality is not None,
        hidden=hidden,
        expose_value=False,
        callback=_remember,
    )


def _remember(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    """Check the path of ``--socket`` or ``--state-dir``, and store it in the session."""
    if value is None:
        return
    from tulle.api.listen import check_socket_path

    path = os.path.abspath(value) if value else value
    if param.name == "socket":
        checked(check_socket_path, path, ctx)
    elif not path or "\0" in path:
        raise click.UsageError("the state directory must not be empty or hold a NUL", ctx)
    setattr(ctx.obj, param.name or "", path)  # ``ctx.obj`` is the ``Session``
    ctx.obj.given |= {param.name}
