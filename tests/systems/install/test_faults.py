"""Where the usual commands cannot work, they say why, and containers stay connected."""

from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import PING

AS_NOBODY = "setpriv --reuid=65534 --regid=65534 --clear-groups"
WITHOUT_BPF = r"""
mkdir -p /etc/systemd/system/tulle.service.d
cd /etc/systemd/system/tulle.service.d
printf '[Service]\nSystemCallFilter=~bpf\nSystemCallErrorNumber=EPERM\n' >without-bpf.conf
"""
IMPATIENT = r"""
mkdir -p /etc/systemd/system/tulle.service.d
printf '[Service]\nWatchdogSec=10\n' >/etc/systemd/system/tulle.service.d/impatient.conf
"""
MAIN_PROCESS = "systemctl show --property=MainPID --value tulle"


def attach_two(machine: Debian) -> str:
    """Attach two containers, and return the command by which one pings the other, by its address."""
    address = machine.sh("ip netns add web; tulle container attach netns:web").stdout.split()[0]
    machine.sh(f"ip netns add client; tulle container attach netns:client; {PING} -c 1 web")
    return f"{PING} -c 1 {address}"


def refused(machine: Debian, command: str) -> str:
    """What a command says that fails."""
    done = machine.sh(command, check=False)
    assert done.returncode == 1, done
    return done.stderr


@pytest.mark.timeout(900)
def test_without_systemd(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        machine = Debian(lab, "bookworm", supervised=False)
        first, second = (machine.put(package) for package in debian_packages)
        machine.sh(f"apt-get install -y {first}")
        assert "use `tulle daemon run`" in refused(machine, "tulle daemon run --unauthenticated; tulle up")
        ping = attach_two(machine)
        assert (
            "run `tulle daemon stop`, then start it again"
            in machine.sh(f"apt-get install -y {second}").stdout
        )
        machine.sh(ping)
        assert "2 containers stay connected" in machine.sh("apt-get purge -y tulle").stdout
        machine.sh(ping)


@pytest.mark.timeout(900)
def test_without_root_and_ebpf(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        machine = Debian(lab, "bookworm")
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
        assert "only root can change the services" in refused(machine, f"{AS_NOBODY} tulle up")
        machine.sh(f"{WITHOUT_BPF} tulle init --unauthenticated")
        assert "eBPF is missing" in machine.sh("tulle status").stdout
        machine.sh(attach_two(machine))


@pytest.mark.timeout(900)
def test_systemd_restarts_a_daemon_that_hangs(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        machine = Debian(lab, "bookworm")
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
        machine.sh(IMPATIENT)
        machine.sh("tulle init --unauthenticated")
        ping = attach_two(machine)
        process = machine.sh(MAIN_PROCESS).stdout
        machine.sh(f"kill -STOP {process}")
        wait_until(lambda: machine.sh(MAIN_PROCESS).stdout != process, 120, "systemd ends the daemon")
        wait_until(lambda: machine.sh("tulle status", check=False).returncode == 0, 120, "it runs again")
        machine.sh(ping)


@pytest.mark.timeout(900)
def test_wrong_settings_and_a_second_installation(debian_packages: tuple[Path, Path]) -> None:
    """The reason is in the answer, and a host whose package was removed comes back as it was."""
    with Lab() as lab:
        machine = Debian(lab, "bookworm")
        first, second = (machine.put(package) for package in debian_packages)
        machine.sh(f"apt-get install -y {first}")
        machine.sh("echo 'TULLE_OPTIONS=\"--nickname web1 --mtu wide\"' >>/etc/default/tulle")
        assert "--mtu: 'wide' is not an MTU" in refused(machine, "tulle init")
        machine.sh("sed -i 's/ --mtu wide/ --port 0/' /etc/default/tulle")
        assert "--port: '0' is not a port" in refused(machine, "tulle init")
        machine.sh("sed -i 's/ --port 0//' /etc/default/tulle; tulle init --unauthenticated")
        ping = attach_two(machine)
        machine.sh("apt-get remove -y tulle")
        assert "To start it again: tulle up" in machine.sh(f"apt-get install -y {second}").stdout
        machine.sh("tulle up")
        assert "(web1)" in machine.sh("tulle status").stdout
        assert len(machine.sh("tulle ps").stdout.splitlines()) == 2
        machine.sh(ping)
