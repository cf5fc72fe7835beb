"""Shell completion."""

import os
from typing import TYPE_CHECKING

import click

from tulle.cli.session import Session, say
from tulle.errors import UserError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

NAMESPACES = "/run/netns"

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
"""Click's script, adapted for words with colons, such as containers and peers. Bash splits them. So the words
are taken from the complete line, and only the part after the last colon is returned."""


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


def complete_containers(
    ctx: click.Context, param: click.Parameter, incomplete: str
) -> "list[CompletionItem]":
    """The named network namespaces of this machine."""
    from click.shell_completion import CompletionItem

    try:
        names = sorted(os.listdir(NAMESPACES))
    except OSError:
        return []
    words = [f"netns:{name}" for name in names]
    return [CompletionItem(word) for word in words if word.startswith(incomplete)]


def complete_networks(ctx: click.Context, param: click.Parameter, incomplete: str) -> "list[CompletionItem]":
    """The names of the isolated networks; none if no daemon runs."""
    from click.shell_completion import CompletionItem

    session = ctx.find_object(Session)
    try:
        networks = session.client.get_json("networks")["networks"] if session is not None else []
    except UserError:
        return []
    return [CompletionItem(network["name"]) for network in networks if network["name"].startswith(incomplete)]
