"""How `tulle top` presents the traffic of all hosts."""

import json
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

from api.fake_daemon import FakeDaemon

from cli.conftest import Run
from tulle.features.traffic.schema import (
    ContainerTraffic,
    HostTraffic,
    PartnerTraffic,
    PeerTraffic,
    TrafficReport,
)


def hosts() -> TrafficReport:
    """A busy container, a quiet one whose names want to paint the terminal red, and a silent host."""
    db = PartnerTraffic(
        kind="container", name="db", host="02:00:00:00:00:02", nickname="h2", sent_bytes=2_500_000
    )
    router = PartnerTraffic(kind="host", name="h1", received_bytes=1000)
    group = PartnerTraffic(kind="group", name="broadcasts", sent_bytes=60)
    evil = PartnerTraffic(kind="container", name="\x1b[31mred\n", received_bytes=7)
    quiet = ContainerTraffic(
        container="b", name="\x1b]0;title\x07", network="tulle", partners=[group, evil], sent_bytes=67
    )
    busy = ContainerTraffic(
        container="a", name="web", network="tulle", partners=[db, router], sent_bytes=2_501_000
    )
    peer = {"name": "02:00:00:00:00:02", "nickname": "h2"}
    back = PeerTraffic(name="02:00:00:00:00:01", nickname="h1", received_bytes=2_600_000)
    return TrafficReport(
        hosts=[
            HostTraffic(
                name="02:00:00:00:00:01",
                nickname="h1",
                peers=[PeerTraffic(**peer, sent_bytes=2_600_000)],
                containers=[quiet, busy],
            ),
            HostTraffic(**peer, peers=[back]),
            HostTraffic(name="02:00:00:00:00:03", nickname="h3", problem="h3 does not answer"),
        ]
    )


def test_the_table_has_the_busiest_first_and_no_control_characters(daemon: FakeDaemon, tulle: Run) -> None:
    daemon.traffic.current = hosts()
    done = tulle("top")
    assert done.out.splitlines() == [
        "SENT/S  RECEIVED/S  WHO               WITH",
        " 2.5MB          0B  web on h1         db on h2",
        "    0B         1kB  web on h1         host h1",
        "   60B          0B  ?]0;title? on h1  broadcasts",
        "    0B          7B  ?]0;title? on h1  ?[31mred?",
        " 2.6MB          0B  host h1           host h2",
    ]
    assert done.err == "note: h3 does not answer\n"
    assert daemon.calls == [("traffic", True)]


def test_the_json_is_the_api_response(daemon: FakeDaemon, tulle: Run) -> None:
    daemon.traffic.current = hosts()
    said = json.loads(tulle("top", "--json").out)
    assert [host["nickname"] for host in said["hosts"]] == ["h1", "h2", "h3"]


def test_a_terminal_refreshes_the_table(daemon: FakeDaemon, tmp_path: Path) -> None:
    daemon.traffic.current = hosts()
    mine, terminal = pty.openpty()
    command = [sys.executable, "-c", "from tulle.cli.main import main; main()", "top"]
    with subprocess.Popen(command, stdout=terminal, env={**os.environ, "TERM": "xterm"}) as process:
        os.close(terminal)
        shown = b""
        while shown.count(b"WITH") < 2:
            shown += os.read(mine, 65536)
        process.send_signal(signal.SIGINT)
    os.close(mine)
    assert process.returncode == 0
    assert b"web on h1" in shown
    assert b"h3 does not answer" in shown
    assert b"[31mred" in shown
    assert b"\x1b[31m" not in shown
