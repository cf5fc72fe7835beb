"""Makes usage errors helpful: suggests the right command or option for a typo, or for another tool's word."""

import difflib
from collections.abc import Mapping

import click

from tulle.cli.command_tree import Entry, Noun
from tulle.cli.flags import FLAGS
from tulle.cli.weave.commands import RENAMED

MAX_OPTIONS = 8
"""The error for an unknown option lists the valid options only if there are at most this many."""
_MIN_SIMILARITY = 0.65
"""difflib's cutoff for suggestions. It suggests `dns` for `dsn`, but not `report` for `restore`."""
_NEGATIONS = ("un", "de", "dis", "no")
"""Prefixes that make a word the opposite of a similar command, which must then not be suggested."""
_SUCCESSORS = RENAMED | {
    "disable": "down",
    "lock": "cluster encrypt",
    "rotate": "cluster rotate",
    "owner-key": "cluster owner-key",
    "add": "host add",
    "upgrade": "host upgrade",
    "revoke": "host revoke",
    "invite": "host invite",
}
"""The tulle command for each of Weave Net's words, and for verbs that users type without their noun."""
_STATUS_VIEWS = "targets connections ipam groups members"


def _table(rows: Mapping[str, str]) -> dict[str, str]:
    """Expand a table whose keys have several words into one entry per word."""
    return {word: text for words, text in rows.items() for word in words.split()}


INSTEAD = _table(
    {
        "start boot install enable": "`tulle up` starts the service, `tulle init` a new cluster, and"
        " `tulle host add` installs tulle on another host",
        "restart reload": "`systemctl restart tulle` restarts the service; containers stay connected",
        "shutdown halt kill quit exit": "`tulle down` stops the service; kernel tunnels keep forwarding",
        "run exec create": "start containers with their engine, as in `docker run --network tulle`, or"
        " connect one with `tulle container attach`",
        "remove rm delete del ls list show inspect": "the noun comes first, as in `tulle host ls` or"
        " `tulle network rm NAME`",
        "uninstall purge leave clean cleanup": "`tulle cluster leave` removes everything from this host;"
        " after that, remove the package",
        "ping test check diagnose debug doctor traceroute": "`tulle trace A B` shows whether A reaches B,"
        " and `tulle status` shows problems",
        "info state health": "`tulle status` shows the state and problems",
        "ip addr resolve lookup dig nslookup": "`tulle dns lookup NAME` and `tulle container ls` print"
        " addresses",
        "password passwd": "`tulle cluster rotate` changes the password",
        "login": "`tulle init` starts a cluster, and `tulle join` joins one",
        "logout": "`tulle down` stops the service, and `tulle cluster leave` leaves the cluster",
        "exit-node subnet-router": "`tulle gateway add` routes external traffic through a host",
        "invitation": "`tulle host invite` prints a join token",
        "update": "`tulle host upgrade` installs another version",
        "stats traffic watch monitor": "`tulle top` shows the traffic, `tulle status` problems",
        "metrics": "`tulle set --metrics-addr ADDR` serves them, and `tulle status --check` is for alerts",
        "ui web dashboard gui": "`tulle map` shows the cluster in the browser",
        "settings options": "`tulle set` shows and changes the options of the service",
        "ingress": "`tulle port ls` lists the published ports",
        "publish unpublish": "use `tulle port ls`, `tulle port add` or `tulle port rm`",
        "allow deny": "use `tulle policy ls`, `tulle policy add`, `tulle policy rm` or `tulle policy reset`",
        "undrain resume uncordon": "`tulle drain --undo` ends a drain, and `tulle up` starts the service",
        "restore recover": "the manual explains how to restore the file of `tulle backup`",
        "unset": "`tulle set --unset NAME` restores the default of an option",
        "egress route routes": "`tulle gateway ls` lists the egress gateways",
        "firewall rules acl": "`tulle policy ls` lists the allow rules",
        "vpn wireguard": "`tulle client ls` lists the VPN clients",
    }
    | {view: f"`tulle status {view}` lists them" for view in _STATUS_VIEWS.split()}
    | {"peers": "`tulle host ls` lists the hosts"}
    | {word: f"use `tulle {command}`" for word, command in _SUCCESSORS.items()}
)
"""For words that are not commands, what the error tells the user to run instead."""


def unknown_command(
    ctx: click.Context, word: str, advice: Mapping[str, str], listed: Mapping[str, Entry | Noun]
) -> click.UsageError:
    """The error for a word that is not a command. ``advice`` is a table like ``INSTEAD``."""
    text = f"there is no command {word!r}"
    if word.lower() in advice:
        text += f": {advice[word.lower()]}"
    elif similar := _suggestion(word.lower(), listed):
        text += f"; did you mean {similar!r}?"
    elif ctx.parent is not None:
        text += f"; there are {', '.join(listed)}"
    return click.UsageError(text, ctx)


def _suggestion(word: str, listed: Mapping[str, Entry | Noun]) -> str:
    """The most similar command, or "".

    Users run a suggestion without thinking, so a disruptive command is never suggested, nor the word's
    opposite.
    """
    for name in difflib.get_close_matches(word, listed, 1, _MIN_SIMILARITY):
        entry = listed[name]
        is_opposite = word.startswith(_NEGATIONS) and word[:1] != name[:1]
        if not (is_opposite or (isinstance(entry, Entry) and entry.is_disruptive)):
            return name
    return ""


def excess(ctx: click.Context, word: str) -> click.UsageError:
    """The error for an argument that a command does not take. Usually the user left out an option's name."""
    options = [param for param in ctx.command.params if isinstance(param, click.Option) and not param.is_flag]
    fitting = [f"{option.opts[0]} {word}" for option in options if _fits(option, word, ctx)]
    if any(f"--{word.partition('=')[0]}" in param.opts for param in ctx.command.params):
        fitting = [f"--{word}"]  # only the dashes are missing
    hint = f"; did you mean `{fitting[0]}`?" if fitting else ""
    return click.UsageError(f"{word!r} is one argument too many{hint}", ctx)


def _fits(option: click.Option, word: str, ctx: click.Context) -> bool:
    """Whether the word is a valid value of the option. False for options that accept any text."""
    if isinstance(option.type, click.types.StringParamType | click.Path):
        return False
    try:
        option.type.convert(word, option, ctx)
    except click.UsageError:
        return False
    return True


def _option_hint(ctx: click.Context, option: str) -> str:
    """Advice for an unknown option that users know from other tools or commands; "" if there is none."""
    if ctx.info_name in ("up", "init", "join"):
        if option in ("--authkey", "--auth-key", "--setup-key", "--token", "--invitation"):
            return "`tulle join --invitation TOKEN ADDRESS` uses a join token"
        if option != "--password" and any(option == flag.spelling for flag in FLAGS):
            return f"`tulle set {option}` changes that option, before or after this command"
    if option == "--token" and ctx.info_name == "run":
        return "--invitation takes a join token"
    if option == "--closed" and ctx.info_name == "create":
        return "use --default-deny"
    has_json = any("--json" in param.opts for param in ctx.command.params)
    if option in ("--format", "--output", "-o") and has_json:
        return "--json prints JSON"
    if option == "--json" and isinstance(ctx.command, click.Group):
        return "it follows the command, as in `tulle host ls --json`"
    if isinstance(ctx.command, click.Group) and ctx.parent is not None:
        return f"first write one of {', '.join(ctx.command.list_commands(ctx))}"
    return ""


def explained(error: click.UsageError) -> str:
    """The text of a usage error, with a hint if an argument is missing or an option is unknown."""
    text, ctx = error.format_message().removesuffix("."), error.ctx
    if ctx is None:
        return text
    if isinstance(error, click.MissingParameter):
        usage = " ".join([ctx.command_path, *ctx.command.collect_usage_pieces(ctx)])
        return f"{text}; write `{usage}`"
    if isinstance(error, click.NoSuchOption):
        if hint := _option_hint(ctx, error.option_name):
            return f"No such option {error.option_name!r}; {hint}"
        known = [
            max(param.opts, key=len)
            for param in ctx.command.params
            if isinstance(param, click.Option) and not param.hidden
        ]
        if known and len(known) <= MAX_OPTIONS:
            return f"No such option {error.option_name!r}; there are {', '.join(known)}"
    return text
