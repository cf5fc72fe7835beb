"""What applications with glibc and musl see while systemd restarts the daemon, and when it must not."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from lab import Lab, Mode, wait_until
from lab.debian import Debian
from lab.lookups import EXTERNAL_ADDRESS, EXTERNAL_NAME, NAME_SERVER, Outcomes, add_name_server, build_clients
from lab.namespace import run

pytestmark = pytest.mark.mode(Mode.BARE)  # as the host with the package

PATIENT = "options timeout:30 attempts:1"
"""Each query is sent once, so a lookup fails if its query is lost or waits for 30 seconds."""
FILES = {
    "redirected": f"nameserver {NAME_SERVER}\n{PATIENT}\n",
    "direct": f"nameserver 169.254.53.53\n{PATIENT}\n",
}
IMPATIENT = f"nameserver {NAME_SERVER}\noptions timeout:1 attempts:1\n"
"""A lookup fails if it waits for a new daemon."""
WATCHDOG = 15
CPU_CONTROLLER_V1 = Path("/sys/fs/cgroup/cpu")


def service(machine: Debian, setting: str) -> str:
    return machine.sh(f"systemctl show --property={setting} --value tulle").stdout.strip()


class Clients:
    """Containers of a machine that look up an external name and a container of another host."""

    def __init__(self, lab: Lab, package: Path) -> None:
        add_name_server(lab)
        files = {f"/etc/netns/{name}/resolv.conf": text for name, text in FILES.items()}
        files["/etc/netns/impatient/resolv.conf"] = IMPATIENT
        self.machine = machine = Debian(lab, "bookworm", files=files)
        other = lab.host()
        other.launch()
        far = other.attach(other.container("far"), "--hostname", "far").ip
        machine.sh(f"apt-get install -y {machine.put(package)}")
        machine.sh(f"rm -f /etc/resolv.conf; echo nameserver {NAME_SERVER} >/etc/resolv.conf")
        machine.sh(f"tulle join --unauthenticated {other.address}")
        wait_until(lambda: machine.sh("tulle dns lookup far").stdout, 60, "far is known")
        self._names = {"far": far, EXTERNAL_NAME: EXTERNAL_ADDRESS}
        self._lab, self._resolvers = lab, build_clients(lab.directory / "clients")
        self._directory = machine.put(lab.directory / "clients")
        self._outcomes = [outcomes for container in FILES for outcomes in self.start(container, *self._names)]
        self.wait_for_answers()

    def start(self, container: str, *names: str) -> list[Outcomes]:
        """Create a container in which each resolver looks up these names until the test ends."""
        self.machine.sh(f"ip netns add {container}; tulle container attach netns:{container}")
        expected, found = [f"{name}={self._names[name]}" for name in names], []
        for resolver in self._resolvers:
            log = self._lab.directory / f"{container}-{resolver}"
            command = "ip", "netns", "exec", container, f"{self._directory}/{resolver}", "0", "200"
            client = self.machine.start(*command, *expected, log=log)
            self._lab.at_end(client.wait)
            self._lab.at_end(client.kill)
            found.append(Outcomes(log))
        return found

    def wait_for_answers(self) -> None:
        """Until new lookups succeed. None so far may have been wrong."""
        for outcomes in self._outcomes:
            outcomes.wait_for_answers(self._names)
            assert outcomes.wrong == []
        print(f"the longest lookup took {max(outcomes.longest for outcomes in self._outcomes):.1f} s")

    @property
    def failures(self) -> int:
        return sum(outcomes.total("failed") for outcomes in self._outcomes)


def lost_lookups(clients: list[Outcomes]) -> int:
    """The failures until now, when lookups of ``far`` succeed."""
    for outcomes in clients:
        outcomes.wait_for_answers(["far"])
        assert outcomes.wrong == []
    return sum(outcomes.total("failed") for outcomes in clients)


@pytest.mark.timeout(900)
def test_no_name_is_denied_during_an_upgrade_or_a_hang(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        clients = Clients(lab, debian_packages[0])
        machine = clients.machine
        impatient = clients.start("impatient", "far")
        before, lost = service(machine, "MainPID"), lost_lookups(impatient)
        machine.sh(f"apt-get install -y {machine.put(debian_packages[1])}")
        assert service(machine, "MainPID") != before
        clients.wait_for_answers()
        assert clients.failures == 0
        assert lost_lookups(impatient) == lost, "the kernel answers for a name that was used before"

        # After the reconnect, the other host announces its recent addresses for some seconds. The kernel
        # does not answer with those until the daemon's next heartbeat, so the daemon may have to go on.
        lookup, pid = "ip netns exec impatient getent ahostsv4 far", service(machine, "MainPID")
        hang = f"{lookup}; kill -STOP {pid}; {lookup} || {{ kill -CONT {pid}; false; }}"
        wait_until(lambda: machine.sh(hang).stdout, 60, "the kernel answers for a hung daemon")
        wait_until(lambda: service(machine, "NRestarts") == "1", 60, "systemd ends the daemon")
        clients.wait_for_answers()

        machine.sh(f"kill -TERM {service(machine, 'MainPID')}")  # as earlyoom does
        wait_until(lambda: service(machine, "NRestarts") == "2", 60, "systemd restarts the daemon")
        clients.wait_for_answers()

        wait_until(lambda: service(machine, "ActiveState") == "active", 60, "the daemon is ready")
        machine.sh("tulle daemon stop")
        wait_until(lambda: service(machine, "ActiveState") == "inactive", 60, "no restart is pending")
        machine.sh("systemctl start tulle")

        machine.sh("systemctl stop tulle")  # it returns before systemd has closed the stored sockets
        wait_until(
            lambda: not machine.sh("ss -Hlntu 'sport = 5354 or sport = 6753'").stdout, what="no socket"
        )
        assert service(machine, "Result") == "success"


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_daemon_with_other_options_releases_the_sockets(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        machine = Debian(lab, "bookworm")
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}; tulle init --unauthenticated")
        assert service(machine, "NFileDescriptorStore") != "0"
        machine.sh("echo TULLE_OPTIONS=--no-dns >>/etc/default/tulle; systemctl restart tulle")
        assert machine.sh("ss -Hlntu 'sport = 5354 or sport = 6753'").stdout == ""


@contextmanager
def cpu_quota(machine: Debian, percent: int) -> Iterator[None]:
    """For the daemon and its successors. With cgroup v1, the machine's systemd cannot set a quota."""
    if not (CPU_CONTROLLER_V1 / "cpu.cfs_quota_us").exists():
        machine.sh(f"systemctl set-property --runtime tulle CPUQuota={percent}%")
        yield
        return
    group = CPU_CONTROLLER_V1 / machine.host.name
    group.mkdir()
    try:
        (group / "cpu.cfs_quota_us").write_text(str(1000 * percent))
        for pid in machine.host.pids():
            if b"daemon\0run" in (command := Path(f"/proc/{pid}/cmdline").read_bytes()) or command.endswith(
                b"/systemd\0"
            ):
                (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for pid in (group / "cgroup.procs").read_text().split():
            (CPU_CONTROLLER_V1 / "cgroup.procs").write_text(pid)
        group.rmdir()


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_cpu_quota_causes_no_restart(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        machine = Clients(lab, debian_packages[0]).machine
        with cpu_quota(machine, 5):
            for change in ("true", "systemctl restart tulle"):
                began = time.monotonic()
                machine.sh(change, timeout=900)
                print(f"{change}: {time.monotonic() - began:.0f} s")
                until = time.monotonic() + 2 * WATCHDOG
                while time.monotonic() < until:
                    machine.sh(
                        "ip netns add busy; tulle container attach netns:busy; tulle status;"
                        " ip netns delete busy"
                    )
                assert (service(machine, "NRestarts"), service(machine, "ActiveState")) == ("0", "active")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_disk_that_stalls_causes_no_restart(debian_packages: tuple[Path, Path]) -> None:
    with Lab() as lab:
        clients = Clients(lab, debian_packages[0])
        machine, image = clients.machine, lab.directory / "disk"
        run(["mkfs.ext4", "-q", image, "64M"])
        device = run(["losetup", "--find", "--show", image]).stdout.strip()
        lab.at_end(lambda: run(["losetup", "--detach", device]))
        numbers = run(["stat", "--format", "%Hr %Lr", device]).stdout.strip()
        machine.sh(f"mknod /dev/disk0 b {numbers}; systemctl stop tulle; cp -a /var/lib/tulle /tmp/state")
        machine.sh(
            "mount /dev/disk0 /var/lib/tulle; cp -a /tmp/state/. /var/lib/tulle; systemctl start tulle"
        )
        machine.sh("fsfreeze --freeze /var/lib/tulle")
        try:
            writer = machine.start(
                "tulle", "dns", "add", "-h", "printer", "192.0.2.9", log=lab.directory / "add"
            )
            time.sleep(2.5 * WATCHDOG)
            assert (
                "printer"
                not in machine.sh("cat /var/lib/tulle/* 2>/dev/null | tr -cd a-z", check=False).stdout
            )
            clients.wait_for_answers()
        finally:
            machine.sh("fsfreeze --unfreeze /var/lib/tulle")
        writer.wait(120)
        assert (service(machine, "NRestarts"), service(machine, "ActiveState")) == ("0", "active")
