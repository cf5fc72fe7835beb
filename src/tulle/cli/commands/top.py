"""The command ``top``, which shows the current traffic of containers and hosts as refreshing tables.

``hosts`` is the daemon's JSON, in the format of ``features/traffic/schema.py``. Each host has ``peers``, the
hosts with which it exchanges traffic, and ``containers``. Each container has ``partners``, the other ends of
its traffic. The ``name`` of a host or peer is its peer ID, and ``nickname`` is its host name.
"""

import os
import shutil
import sys
import time
from contextlib import suppress
from typing import Any

import click

from tulle.cli.session import Session, json_option, note, pass_session, say, say_json
from tulle.mesh.links.handshake import shown
from tulle.report.tables import size

_HOME, _CLEAR_LINE, _CLEAR_REST = "\x1b[H", "\x1b[K", "\x1b[J"
"""ANSI codes that move the cursor to the top, and clear the rest of the line or of the screen."""
_CUT, _WRAP = "\x1b[?7l", "\x1b[?7h"
"""ANSI codes that make the terminal truncate long lines, and wrap them again."""

Row = tuple[str, str, str, str]
_TITLES: Row = ("SENT/S", "RECEIVED/S", "WHO", "WITH")


@click.command()
@click.option("--once", is_flag=True, help="Print one table, as without a terminal.")
@json_option()
@pass_session
def top(session: Session, once: bool, as_json: bool) -> None:
    """Show the current traffic on all hosts: the busiest containers first, then the hosts.

    Amounts are bytes per second. Ctrl-C exits.
    """
    if as_json:
        say_json(_ask(session))
    elif once or not sys.stdout.isatty() or os.environ.get("TERM", "dumb") == "dumb":
        hosts = _ask(session)["hosts"]
        say(table([*container_rows(hosts), *host_rows(hosts)]))
        for problem in _problems(hosts):
            note(f"note: {problem}")
    else:
        with suppress(KeyboardInterrupt):
            _watch(session)
        say("\n")


def _ask(session: Session) -> Any:
    return session.client.get_json("traffic", all="true")


def _watch(session: Session) -> None:
    """Redraw the table every second, until the user interrupts."""
    click.clear()
    while True:
        began = time.monotonic()
        hosts = _ask(session)["hosts"]
        # Problems get at most a quarter of the screen's lines, hosts a third, and containers the rest.
        room = shutil.get_terminal_size().lines - 2
        problems = _problems(hosts)[: room // 4]
        of_hosts = host_rows(hosts)[: room // 3]
        rows = [*container_rows(hosts)[: room - len(of_hosts) - len(problems)], *of_hosts]
        lines = [*table(rows).splitlines(), *problems]
        text = "".join(f"{line}{_CLEAR_LINE}\n" for line in lines)
        click.echo(f"{_CUT}{_HOME}{text}{_CLEAR_REST}{_WRAP}", nl=False)
        time.sleep(max(0.0, began + 1 - time.monotonic()))


def container_rows(hosts: Any) -> list[Row]:
    """A row for each container and each partner of its traffic, the busiest containers first."""
    containers = [(container, host) for host in hosts for container in host["containers"]]
    containers.sort(key=lambda pair: _total_bytes(pair[0]), reverse=True)
    return [
        _row(partner, _place(container["name"], host), _partner(partner))
        for container, host in containers
        for partner in container["partners"]
    ]


def host_rows(hosts: Any) -> list[Row]:
    """A row for each pair of hosts. Both hosts count their traffic; the first host's numbers are shown."""
    by_pair: dict[frozenset[str], Any] = {}
    for host in hosts:
        for peer in host["peers"]:
            by_pair.setdefault(frozenset((host["name"], peer["name"])), (peer, host))
    ordered = sorted(by_pair.values(), key=lambda pair: _total_bytes(pair[0]), reverse=True)
    return [_row(peer, f"host {_host(host)}", f"host {_host(peer)}") for peer, host in ordered]


def table(rows: list[Row]) -> str:
    """The rows below their header. Names come last, because they can be long."""
    rows = [_TITLES, *rows]
    sent_width, received_width, who_width = (max(len(row[column]) for row in rows) for column in range(3))
    return "\n".join(
        f"{sent:>{sent_width}}  {received:>{received_width}}  {who:<{who_width}}  {partner}"
        for sent, received, who, partner in rows
    )


def _row(rates: Any, who: str, partner: str) -> Row:
    """Names come from other hosts, so ``shown`` shortens them and replaces their control characters."""
    return size(rates["sent_bytes"]), size(rates["received_bytes"]), shown(who), shown(partner)


def _total_bytes(rates: Any) -> int:
    amount: int = rates["sent_bytes"] + rates["received_bytes"]
    return amount


def _partner(partner: Any) -> str:
    if partner["kind"] == "container":
        return _place(partner["name"], {"name": partner["host"], "nickname": partner["nickname"]})
    return f"host {partner['name']}" if partner["kind"] == "host" else str(partner["name"])


def _place(container: str, host: Any) -> str:
    return f"{container} on {_host(host)}" if _host(host) else container


def _host(host: Any) -> str:
    return str(host["nickname"] or host["name"])


def _problems(hosts: Any) -> list[str]:
    """Why the traffic of some hosts is missing."""
    return [shown(host["problem"], 200) for host in hosts if host["problem"]]
