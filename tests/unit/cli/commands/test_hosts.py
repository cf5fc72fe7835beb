"""``add`` and ``join``: what a new host is told, and what the user sees."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from unittest.mock import Mock

import pytest
from api.fake_daemon import FakeDaemon

from cli.conftest import Run
from tulle.api.client import Client
from tulle.cli.service.settings_file import KNOWN
from tulle.deploy.adding import Cluster
from tulle.features.membership.schema import MoveReport


def test_a_new_host_gets_the_settings_of_the_cluster(daemon: FakeDaemon, tmp_path: Path) -> None:
    daemon.shared_options = ["--mtu", "9000", "--trusted-subnets", "10.0.0.0/8", "--ipalloc-range", ""]
    cluster = Cluster(Client(str(tmp_path / "tulle.sock")), Event())
    settings = cluster.invite("127.0.0.1", ExitStack())
    assert settings.keys() <= KNOWN
    assert {name: value for name, value in settings.items() if value is not None} == {
        "TULLE_PEERS": "127.0.0.1 192.0.2.1",  # this machine has the first one
        "TULLE_UNAUTHENTICATED": "1",  # this cluster has no join tokens
        "TULLE_MTU": "9000",
        "TULLE_TRUSTED_SUBNETS": "10.0.0.0/8",
        "TULLE_OPTIONS": "--ipalloc-range ''",
    }
    assert cluster.invite("203.0.113.1", ExitStack())["TULLE_PEERS"] == "192.0.2.1"
    assert cluster.invite("", ExitStack())["TULLE_PEERS"] == "192.0.2.1"


@pytest.mark.parametrize(
    ("own", "others"),
    [("192.0.2.1", "192.0.2.3"), ("100.64.0.1", "192.0.2.3"), ("10.0.0.1", "10.1.0.2:7000 192.0.2.3")],
)
def test_a_host_at_another_site_gets_no_private_address(
    own: str, others: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = Mock(Client)
    client.post.return_value = {"peers": ["10.1.0.2:7000", "192.0.2.3"], "invitation": "", "options": []}
    monkeypatch.setattr(Cluster, "address", lambda _cluster, caller: caller)
    assert Cluster(client, Event()).invite(own, ExitStack())["TULLE_PEERS"] == f"{own} {others}"


@pytest.mark.parametrize("command", ["add", "upgrade"])
def test_an_ssh_port_needs_a_url(tulle: Run, daemon: FakeDaemon, command: str) -> None:
    for target in ("localhost:22", "root@127.0.0.1:2222", "root@[::1]:22"):
        assert f"write ssh://{target}" in tulle("host", command, target).err
    for target in ("ssh://localhost:22", "root@::1"):
        assert "run `make deb`" in tulle("host", command, target).err


def test_a_checkout_has_no_package_to_send(tulle: Run, daemon: FakeDaemon, tmp_path: Path) -> None:
    assert "run `make deb`" in tulle("host", "add", "root@192.0.2.7").err
    missing = tulle("host", "add", "--package", str(tmp_path / "missing.deb"), "root@192.0.2.7")
    assert missing.err.endswith("missing.deb: no such file or directory\n")


def test_an_upgrade_takes_one_package(tulle: Run, daemon: FakeDaemon) -> None:
    refused = tulle("host", "upgrade", "tulle_1_amd64.deb", "tulle_1_arm64.deb", "root@192.0.2.7")
    assert refused.status == 2
    assert "specify one package" in refused.err


def test_a_move_to_another_cluster(tulle: Run, daemon: FakeDaemon, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("secret\n")
    got = tulle("join", "--password-file", str(password), "192.0.2.1")
    assert got.out == (
        "this host is in the cluster of 192.0.2.1 now\nnew address: web: 10.32.0.1 -> 10.40.0.1\n"
    )
    assert daemon.calls == [("join", ["192.0.2.1"], "secret", None)]
    daemon.joining.report = MoveReport(state="returned", reason="10.0.0.1:6783: timed out")
    got = tulle("join", "192.0.2.1")
    assert (got.status, got.out) == (1, "")
    assert "nothing has changed: 10.0.0.1:6783: timed out" in got.err


@pytest.mark.slow
@pytest.mark.parametrize(("handler", "is_cancelled"), [("SIG_DFL", True), ("SIG_IGN", False)])
def test_a_closed_terminal_does_not_interrupt_a_step(handler: str, is_cancelled: bool) -> None:
    """Writes to it fail. ``nohup`` ignores the signal, so that the command continues."""
    script = (
        "import signal; from tulle.cli.commands import hosts;"
        f"signal.signal(signal.SIGHUP, signal.{handler});"
        "cancelled = hosts._catch_signals(''); signal.raise_signal(signal.SIGHUP); print(cancelled.is_set())"
    )
    master, terminal = os.openpty()
    os.close(master)
    with open(terminal, "wb") as closed:
        assert (
            subprocess.check_output([sys.executable, "-c", script], stderr=closed, text=True)
            == f"{is_cancelled}\n"
        )
