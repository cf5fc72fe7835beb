"""Makes a container's own names resolve to its tulle addresses in its /etc/hosts.

The engine bind-mounts that file into the container, so it must be changed in place.
"""

from collections.abc import Sequence
from ipaddress import IPv4Interface
from pathlib import Path

from tulle.host.state.atomic_files import overwrite_file


def rewritten_hosts(
    text: str, names: Sequence[str], addresses: Sequence[IPv4Interface], short: str = ""
) -> str:
    """The hosts file ``text``, changed so that the container's ``names`` have only these IPv4 ``addresses``.

    The fully qualified name must come first. ``short`` is a further name for the new entries. Other entries
    with that name stay, because they may be about another machine, for example from ``--add-host``.
    """
    kept = [line for line in text.splitlines() if not _is_entry_of(line, names)]
    written = " ".join(dict.fromkeys(filter(None, [*names, short])))
    own = [f"{address.ip}\t{written}" for address in addresses]
    return "\n".join([*kept, *own]) + "\n"


def rewrite_hosts(
    path: Path, names: Sequence[str], addresses: Sequence[IPv4Interface], short: str = ""
) -> None:
    """Change the file at ``path``. Raises OSError."""
    text = rewritten_hosts(path.read_text("utf-8", "surrogateescape"), names, addresses, short)
    overwrite_file(path, text.encode("utf-8", "surrogateescape"))


def _is_entry_of(line: str, names: Sequence[str]) -> bool:
    """Whether a line has an IPv4 address of one of the names. Loopback addresses are ignored."""
    address, *given = line.partition("#")[0].split() or [""]
    return "." in address and not address.startswith("127.") and not set(given).isdisjoint(names)
