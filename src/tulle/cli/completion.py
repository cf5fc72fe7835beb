"""Shell completion: the command that prints the script, and the callbacks that offer values."""

import json
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

import click

from tulle.cli.session import Session, say
from tulle.errors import UserError

Completer = Callable[[click.Context, click.Parameter, str], list[str]]

NAMESPACES = "/run/netns"
TIMEOUT = 2.0
"""Seconds to wait for the daemon, so that a hung daemon does not block the shell."""
_PLAIN_WORD = re.compile(r"[\w.:/\[\]%@+-]+", re.ASCII)
"""Only such words are offered: other hosts choose the names, and bash inserts them without quoting."""

BASH = """\
%(complete_func)s() {
    local line=${COMP_LINE:0:COMP_POINT} response completion type value
    local word=${line##*[[:space:]]}
    local before_colon=${word%%"${word##*:}"}
    local -a words
    read -ra words <<< "$line"
    [[ -n $word ]] || words+=("")
    response=$(env COMP_WORDS="$line" COMP_CWORD=$((${#words[@]} - 1)) %(complete_var)s=bash_complete "$1")
    COMPREPLY=()
    while IFS=, read -r type value; do
        case $type in
            dir) compopt -o dirnames ;;
            file) compopt -o default ;;
            plain) COMPREPLY+=("${value#"$before_colon"}") ;;
        esac
    done <<< "$response"
}
complete -o nosort -F %(complete_func)s %(prog_name)s
"""
"""Click's script for bash, adapted to words with colons, such as ``netns:web`` or a peer ID.

Bash splits words at colons. So this script takes the words from the complete line instead, and returns only
the part of each completion after the last colon that was typed.
"""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the script for shell completion. The Debian package has installed it already.

    For bash, put this into ~/.bashrc: eval "$(tulle completion bash)"
    """
    from click.shell_completion import get_completion_class

    root = ctx.find_root()
    program = root.info_name or root.command.name or ""
    maker = get_completion_class(shell)
    assert maker is not None
    if shell == "bash":
        maker = type("Bash", (maker,), {"source_template": BASH})
    variable = f"_{program.replace('-', '_').upper()}_COMPLETE"
    say(maker(root.command, {}, program, variable).source())


def _completer(words_of: Callable[[Session], Iterable[str]]) -> Completer:
    """A click callback that offers the words from ``words_of``, which usually asks the daemon."""

    def complete(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
        session = ctx.find_object(Session)
        found: set[str] = set()
        with suppress(UserError):  # completion cannot show an error, so offer the words found until then
            for word in words_of(session) if session is not None else ():
                found.add(word)
        return sorted(word for word in found if _PLAIN_WORD.fullmatch(word) and word.startswith(incomplete))

    return complete


def _get(session: Session, path: str, **query: str) -> Any:
    return json.loads(session.client.request("GET", [path], query, timeout=TIMEOUT).text)


def _containers(session: Session) -> Iterator[str]:
    """This machine's named network namespaces, and the names of its connected containers."""
    with suppress(OSError):  # the directory exists only after the first `ip netns add`
        yield from (f"netns:{name}" for name in os.listdir(NAMESPACES))
    for host in _get(session, "hosts", local="true")["hosts"]:
        for container in host["containers"] or ():
            yield container["name"]
            for name in container["dns_names"]:
                yield from _with_short_form(name)


def _dns_names(session: Session) -> Iterator[str]:
    """The DNS names on all hosts."""
    from tulle.names.catalog import resolvable
    from tulle.names.short_names import short_name

    if (dns := _get(session, "report")["DNS"]) is not None:
        for name in resolvable([entry["Hostname"] for entry in dns["Entries"] if not entry["Tombstone"]]):
            yield from _with_short_form(short_name(name, dns["Domain"]))


def _with_short_form(name: str) -> tuple[str, str]:
    """A name with and without its last label, such as ``db.shop_default`` and ``db``."""
    return name, name.rpartition(".")[0] or name


def _hosts(session: Session) -> Iterator[str]:
    return (host["NickName"] or host["Name"] for host in _get(session, "report")["Hosts"])


def _trace_ends(session: Session) -> Iterator[str]:
    for words_of in _containers, _dns_names, _hosts:
        yield from words_of(session)


def _networks(session: Session) -> Iterator[str]:
    yield session.personality.network
    yield from (network["name"] for network in _get(session, "networks")["networks"])


def _listed(path: str, key: str, field: str) -> Completer:
    """A callback that GETs ``path``, and offers ``row[field]`` for each row in the response's ``key``."""
    return _completer(lambda session: (row[field] for row in _get(session, path)[key]))


complete_containers = _completer(_containers)
complete_dns_names = _completer(_dns_names)
complete_hosts = _completer(_hosts)
complete_trace_ends = _completer(_trace_ends)
complete_networks = _completer(_networks)
complete_targets = _completer(lambda session: _get(session, "report")["Router"]["Targets"])
complete_clients = _listed("clients", "clients", "name")
complete_gateways = _listed("gateways", "gateways", "subnet")
complete_ports = _listed("published-ports", "ports", "port")
complete_tokens = _listed("join-tokens", "tokens", "id")


def one_of(*words: str) -> Completer:
    """A click callback that offers these words."""
    return _completer(lambda _: words)


def complete_problem_codes(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    from tulle.problems import Code

    return one_of(*map(str, Code))(ctx, param, incomplete)


def complete_commands(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    """Offer the next word of a command's name after ``tulle help``."""
    root = ctx.find_root()
    command: click.Command | None = root.command
    for word in ctx.params.get("words") or ():
        command = command.get_command(root, word) if isinstance(command, click.Group) else None
    names = command.list_commands(root) if isinstance(command, click.Group) else []
    return [name for name in names if name.startswith(incomplete)]
