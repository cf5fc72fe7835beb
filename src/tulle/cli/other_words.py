"""Words that people type who know other programs, and the commands that do it here."""

import difflib
from collections.abc import Iterable, Mapping

import click

MAX_OPTIONS = 8
"""So many are listed in an error."""
_STATUS_VIEWS = "targets connections peers dns ipam groups members"


def _table(rows: Mapping[str, str]) -> dict[str, str]:
    """Each word of a key has its text."""
    return {word: text for words, text in rows.items() for word in words.split()}


OF_TULLE = _table(
    {
        "start up boot install": "`tulle enable` starts the service here, `tulle launch` only a daemon, and"
        " `tulle add` installs tulle on another host",
        "restart reload": "`systemctl restart tulle` restarts the service; containers stay connected",
        "down shutdown halt kill quit exit": "`tulle disable` stops the service, `tulle stop` a daemon;"
        " containers stay connected",
        "run exec create": "start containers with their engine, as in `docker run --network tulle`, or"
        " connect one with `tulle attach`; `tulle network create` makes a network",
        "log logs journal": "`journalctl -u tulle` prints the log of the service, and tulle.log in the"
        " state directory is that of a daemon without one",
        "remove rm delete del": "`tulle detach` disconnects a container, `tulle network rm` removes a"
        " network, `tulle reset` removes tulle from this host, and `tulle rmpeer` frees the addresses of"
        " a host that no longer exists",
        "uninstall purge leave clean cleanup": "`tulle reset` leaves the network and removes everything"
        " from this host; after that, remove the package",
        "ping reach test check diagnose debug doctor traceroute": "`tulle trace A B` shows whether A"
        " reaches B, and `tulle status` shows problems",
        "ls list containers show inspect": "`tulle ps` lists containers, `tulle network ls` networks, and"
        " `tulle status peers` hosts",
        "networks net nets": "`tulle network ls` lists networks",
        "hosts nodes host node machines cluster": "`tulle status peers` lists hosts, `tulle add` installs"
        " more",
        "disconnect unlink": "`tulle detach` disconnects a container, `tulle hide` this host, and `tulle"
        " forget` gives up another host",
        "unexpose": "`tulle hide` disconnects this host",
        "info state health stat": "`tulle status` shows the state and problems",
        "ip ips addr address addresses": "`tulle ps` prints the addresses of containers, `tulle status"
        " ipam` those of hosts",
        "resolve lookup dig nslookup name names": "`tulle dns-lookup NAME` prints addresses, `tulle status"
        " dns` lists all names",
        "password passwd key keys": "`tulle rotate` changes the password, `tulle status members` lists the"
        " keys of hosts",
        "token invitation": "`tulle invite` prints an invitation for a new host",
        "update": "`tulle upgrade` installs another version",
        "kick ban block evict": "`tulle revoke` locks a host out, and `tulle rmpeer` frees the addresses of"
        " one that no longer exists",
        "stats traffic watch monitor": "`tulle top` shows who talks to whom, `tulle status` problems",
        "metrics": "`tulle launch --metrics-addr` serves them, and `tulle status --check` is for monitoring",
        "ui web dashboard gui": "`tulle map` shows the network in the browser",
        "routes route": "`tulle trace A B` shows the way from A to B",
        "settings options set": "the service reads /etc/default/tulle; `tulle launch --help` lists the"
        " settings",
    }
    | {view: f"`tulle status {view}` lists them" for view in _STATUS_VIEWS.split()}
    | {"dns": "`tulle status dns` lists the names of containers, `tulle dns-add` adds one"}
)

OF_NETWORK = _table(
    {
        "delete remove del prune": "`tulle network rm NAME` removes a network",
        "list show": "`tulle network ls` lists networks, and `tulle network inspect NAME` shows one",
        "add new make": "`tulle network create NAME` creates a network",
        "connect join attach": "`tulle attach --network NAME CONTAINER` connects a container",
        "disconnect leave detach": "`tulle detach CONTAINER` disconnects a container",
    }
)


class NetworkCommands(click.Group):
    """The commands of ``tulle network``."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """For an unknown command, name the right one."""
        word = args[0]
        if self.get_command(ctx, word) is None and not word.startswith("-"):
            raise unknown_command(ctx, word, OF_NETWORK, self.commands)
        return super().resolve_command(ctx, args)


def unknown_command(
    ctx: click.Context, word: str, others: Mapping[str, str], known: Iterable[str]
) -> click.UsageError:
    """The error for a word that is no command. ``others``: what to use instead of some words."""
    text = f"there is no command {word!r}"
    close = difflib.get_close_matches(word, known, 1)
    if word.lower() in others:
        text += f": {others[word.lower()]}"
    elif close:
        text += f"; did you mean {close[0]!r}?"
    return click.UsageError(text, ctx)


def excess(ctx: click.Context, word: str) -> click.UsageError:
    """The error for an argument that a command does not take. Mostly the name of its option was left out."""
    options = [param for param in ctx.command.params if isinstance(param, click.Option) and not param.is_flag]
    fitting = [f"{option.opts[0]} {word}" for option in options if _fits(option, word, ctx)]
    hint = f"; did you mean `{fitting[0]}`?" if fitting else ""
    return click.UsageError(f"{word!r} is one argument too many{hint}", ctx)


def _fits(option: click.Option, word: str, ctx: click.Context) -> bool:
    """Whether this is a value of the option. Those that take any text do not count."""
    if isinstance(option.type, click.types.StringParamType | click.Path):
        return False
    try:
        option.type.convert(word, option, ctx)
    except click.UsageError:
        return False
    return True


def explained(error: click.UsageError) -> str:
    """The text of an error, with what the command takes if something was missing or unknown."""
    text, ctx = error.format_message().removesuffix("."), error.ctx
    if ctx is None:
        return text
    if isinstance(error, click.MissingParameter):
        usage = " ".join([ctx.command_path, *ctx.command.collect_usage_pieces(ctx)])
        return f"{text}; write `{usage}`"
    if isinstance(error, click.NoSuchOption):
        known = [
            max(param.opts, key=len)
            for param in ctx.command.params
            if isinstance(param, click.Option) and not param.hidden
        ]
        if known and len(known) <= MAX_OPTIONS:
            return f"No such option {error.option_name!r}; there are {', '.join(known)}"
    return text
