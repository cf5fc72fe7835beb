"""Under real systemd, a shutdown drains the host before its container engine stops."""

import json
from pathlib import Path

import pytest

from lab import Lab, Mode, wait_until
from lab.debian import Debian

pytestmark = pytest.mark.mode(Mode.BARE)  # as the host with the package

ENGINE = r"""
cat >/etc/systemd/system/docker.service <<END
[Service]
ExecStart=/bin/sleep infinity
ExecStop=/bin/sh -c 'touch /run/engine-stops; sleep infinity'
TimeoutStopSec=infinity
END
systemctl daemon-reload
systemctl start docker
"""
"""Only the order of the units matters. This one holds up the shutdown at the moment when containers stop."""
QUADLET = r"""
cat >/etc/systemd/system/web.service <<END
[Unit]
After=tulle.service
[Service]
ExecStart=/bin/sleep infinity
ExecStop=/bin/touch /run/web-stops
[Install]
WantedBy=default.target
END
systemctl daemon-reload
systemctl enable --now web
"""
"""With the dependencies of a Quadlet unit, as tulle's and Podman's manuals show them."""
MAIN_PROCESS = "systemctl show --property=MainPID --value tulle"


@pytest.mark.timeout(900)
def test_a_shutdown_drains_and_a_restart_does_not(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    (observer,) = lab.cluster(1)
    machine = Debian(lab, "bookworm")
    machine.sh(
        f"dpkg --install {machine.put(debian_packages[0])}; tulle join --unauthenticated {observer.address}"
    )
    machine.sh(ENGINE + QUADLET)

    def drains() -> list[dict[str, object]]:
        return list(json.loads(observer.http("GET", "/drains")[1])["drains"])

    def wait_connected() -> None:
        machine.sh("systemctl is-active tulle")
        wait_until(lambda: " established " in machine.sh("tulle status connections").stdout, 60)

    wait_connected()
    machine.sh("systemctl stop tulle")
    assert drains() == []
    assert machine.sh("systemctl is-active tulle-drain", check=False).stdout == "inactive\n"
    machine.sh("systemctl start tulle")
    crashed = machine.sh(MAIN_PROCESS).stdout
    machine.sh(f"kill -KILL {crashed}")
    wait_until(lambda: machine.sh(MAIN_PROCESS).stdout not in (crashed, "0\n"), 120, "systemd restarts it")
    wait_until(lambda: machine.sh("systemctl is-active tulle-drain", check=False).returncode == 0, 120)
    wait_connected()
    assert drains() == []

    machine.sh("systemctl start tulle-docker.service")
    daemon = machine.sh(MAIN_PROCESS).stdout.strip()  # paused, it holds up the drain
    machine.sh(f"kill -STOP {daemon}; systemctl start --no-block poweroff.target")
    is_draining = "systemctl show --property=SubState --value tulle-drain"
    wait_until(lambda: machine.sh(is_draining).stdout == "stop\n", 120, "the drain begins")
    assert machine.sh("systemctl is-active web docker").stdout.split() == ["active", "active"]
    machine.sh(f"kill -CONT {daemon}")
    have_stopped = "test -e /run/engine-stops -a -e /run/web-stops"
    wait_until(lambda: machine.sh(have_stopped, check=False).returncode == 0, 120)
    assert drains() == [{"host": machine.host.short, "for_shutdown": True}]
    # The engine needs its network driver to stop containers.
    driver = machine.sh("systemctl is-active tulle tulle-docker.socket tulle-docker.service")
    assert driver.stdout.split() == ["active"] * 3
