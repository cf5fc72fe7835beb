"""The helper's protocol carries typed calls, archives in both directions, and errors."""

import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tulle.api.client import Client
from tulle.cli.project.move_host import MoveHost
from tulle.cli.project.move_values import Item, Journal
from tulle.cli.project.remote import Connection, RemoteSide, Side, serve
from tulle.deploy.ssh import Caller
from tulle.errors import UserError


def host_in(directory: Path) -> MoveHost:
    """As after its survey, with the directory "data" as the only item."""
    (directory / "moves").mkdir(parents=True)
    host = MoveHost(Client(str(directory / "no.sock")), str(directory))
    host._items, host._paths, host._services = [Item(directory="data")], [str(directory / "data")], ["db"]
    return host


@pytest.fixture
def sides(tmp_path: Path) -> Iterator[dict[str, Side]]:
    (calls_out, calls_in), (results_out, results_in) = os.pipe(), os.pipe()
    with (
        open(calls_out, "rb") as calls,
        open(results_in, "wb") as results,
        open(results_out, "rb") as incoming,
    ):
        helper = threading.Thread(target=serve, args=(host_in(tmp_path / "there"), calls, results))
        helper.start()
        with open(calls_in, "wb") as outgoing:
            incoming.readline()
            yield {"here": Side(host_in(tmp_path / "here")), "there": RemoteSide("h2", incoming, outgoing)}
        helper.join()


@pytest.mark.parametrize(("source", "target"), [("here", "there"), ("there", "here")])
def test_a_copy_arrives(sides: dict[str, Side], source: str, target: str, tmp_path: Path) -> None:
    (tmp_path / source / "data").mkdir()
    (tmp_path / source / "data/rows").write_bytes(b"row" * 1_000_000)
    sides[target].call(MoveHost.prepare)
    sides[target].receive(0, sides[source].send(0))
    assert sides[target].call(MoveHost.staged_digests) == sides[source].call(MoveHost.digests)
    assert not (tmp_path / target / "data").exists()
    sides[source].call(MoveHost.write_journal, Journal("a", "b"))
    assert sides[source].call(MoveHost.journal) == Journal("a", "b")


def test_the_helper_stays_usable_after_an_error(sides: dict[str, Side]) -> None:
    sides["there"].call(MoveHost.prepare)
    with pytest.raises(UserError, match=r"^on h2: tar: "):
        sides["there"].receive(0, [b"no archive" * 100_000] * 3)
    with pytest.raises(UserError, match=r"^on h2: tar: .*No such file"):
        list(sides["there"].send(0))
    assert sides["there"].call(MoveHost.journal) is None


@pytest.mark.parametrize("has_aes", [True, False])
def test_only_an_allowed_cipher_is_preferred(
    has_aes: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (ssh := tmp_path / "ssh").write_text("#!/bin/sh\necho user root; echo ciphers chacha20,aes256-gcm\n")
    ssh.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(Path, "read_text", lambda _: "flags : sse" + " aes" * has_aes)
    connection = Connection("h2", "control", Caller(None))
    connection.prefer_fast_cipher()
    assert ("-c aes256-gcm,chacha20 " in " ".join(connection._command_line("true"))) is has_aes
