"""The systemd unit: what it allows the daemon is enough, and the daemon tells systemd when it is ready."""

import re
import signal
import socket
from pathlib import Path

import pytest

from lab import Host, Lab, wait_until
from lab.host import tulle_program

UNIT = Path(__file__).parents[3] / "src" / "tulle" / "systemd" / "tulle.service"


def allowed() -> set[str]:
    """The capabilities that the unit leaves the daemon, but for one that some machines deny even to root."""
    (line,) = re.findall(r"^CapabilityBoundingSet=(.*)$", UNIT.read_text(), re.MULTILINE)
    return {word.lower().removeprefix("cap_") for word in line.split()} - {"sys_resource"}


def launch_as_systemd_would(host: Host, notify: Path) -> None:
    capabilities = ",".join(["-all", *(f"+{name}" for name in sorted(allowed()))])
    confined = ["setpriv", "--bounding-set", capabilities, "--inh-caps", capabilities, "--no-new-privs"]
    environment = host.environment() | {"NOTIFY_SOCKET": str(notify), "TULLE_UNAUTHENTICATED": "1"}
    with host.log.open("w") as output:
        host.process = host.start(
            *confined, *tulle_program(), "daemon", "run", "--foreground", output=output, env=environment
        )


def test_the_unit_allows_enough_and_is_notified(lab: Lab) -> None:
    one = lab.host()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(lab.directory / "notify"))
        systemd.settimeout(90)
        launch_as_systemd_would(one, lab.directory / "notify")
        while (said := systemd.recv(100)) != b"READY=1":
            assert said.startswith((b"EXTEND_TIMEOUT_USEC=", b"FDSTORE=1\n"))
        here, there = one.container("a"), one.container("b")
        process = there.start("sleep", "1000")
        wait_until(lambda: process.pid in there.pids(), what="the process is inside")
        one.attach(here)
        one.tulle("container", "attach", f"pid:{process.pid}")
        (address,) = there.addresses()
        assert here.pings(address.ip)
        assert here.pings(one.tulle("daemon", "expose").split()[0])
        one.tulle("daemon", "stop")
        assert systemd.recv(100) == b"STOPPING=1"
        assert one.process.wait(60) == 0


def test_signals_do_not_look_like_a_stop_command(lab: Lab) -> None:
    host = lab.host()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(lab.directory / "notify"))
        systemd.settimeout(90)
        launch_as_systemd_would(host, lab.directory / "notify")
        wait_until(lambda: systemd.recv(100) == b"READY=1", 90)
        host.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "SIGHUP is ignored" in host.log.read_text())
        host.tulle("status")
        host.process.terminate()
        assert host.process.wait(60) == -signal.SIGTERM
        assert systemd.recv(100) == b"STOPPING=1"


@pytest.mark.gate
def test_a_core_dump_gets_none_of_the_memory(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    process = Path(f"/proc/{host.process.pid}")
    assert int((process / "coredump_filter").read_text(), 16) == 0
    assert re.search(r"Max core file size +0 +0 ", (process / "limits").read_text())
