"""Commands whose write fails although the disk had room when they began."""

import json
import sqlite3
from collections.abc import Generator
from contextlib import closing, contextmanager

import pytest

from lab import Host, Lab, wait_until
from tulle.ipam.stored_addresses import RING
from tulle.networks import stored_networks


@contextmanager
def failing(host: Host, operation: str, kind: str) -> Generator[None]:
    """In the block, SQLite refuses to INSERT or DELETE records of this kind."""
    row = "old" if operation == "DELETE" else "new"
    with closing(sqlite3.connect(host.state / "tulle.db", isolation_level=None, timeout=60)) as database:
        database.execute(
            f"CREATE TRIGGER fault BEFORE {operation} ON records WHEN {row}.kind = '{kind}'"
            " BEGIN SELECT RAISE(ABORT, 'injected fault'); END"
        )
        yield
        database.execute("DROP TRIGGER fault")


@pytest.mark.parametrize("command", ["create other", "rm shop"])
def test_a_network_command_succeeds_only_after_its_write(lab: Lab, command: str) -> None:
    (host,) = lab.cluster(1)
    host.tulle("network", "create", "shop")
    with failing(host, "INSERT", stored_networks.KIND):
        assert "injected fault" in host.refuses("network", *command.split()).stderr


@pytest.mark.parametrize(
    ("operation", "kind"), [("INSERT", RING), ("DELETE", "joining")], ids=["first", "last"]
)
def test_a_move_reports_a_failed_write_and_finishes_later(lab: Lab, operation: str, kind: str) -> None:
    one, two = lab.make_hosts(2)
    for host in (one, two):
        host.launch()
    one.attach(one.container("web"), "--hostname", "web")
    two.attach(client := two.container("client"))
    with failing(one, operation, kind):
        assert "finishes the move as soon as" in one.refuses("join", two.address).stderr
    wait_until(lambda: json.loads(one.http("GET", "/join")[1])["state"] == "done", 90, "the move ends")
    wait_until(lambda: client.pings("web", wait=1), 60, "a ping by name")
