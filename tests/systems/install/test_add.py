"""``tulle host add``: one command installs and connects other hosts, or leaves nothing behind."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import PING, SSH, Pings, can_log_in, connect_containers
from tulle import __version__
from tulle.deploy.ssh import Shell
from tulle.deploy.workplace import workplace
from tulle.host.wireguard.device import is_available as has_wireguard

LEFT = "find / -xdev -iname '*tulle*' ! -path '/mnt/*'"
PASSWORD = "correct horse"
SETTINGS = f'TULLE_PASSWORD="{PASSWORD}"\nTULLE_TRUSTED_SUBNETS="10.99.0.0/16"'
"""With a password, but the kernel carries frames, so an upgrade does not interrupt them."""
HIDE_DPKG = "mkdir /opt/hidden; mv /usr/bin/dpkg* /opt/hidden"
"""What is left is like a distribution with other packages."""
ALL_CONNECTED = "tulle status | grep '^{} hosts connected'"
"""Does not match "1 of 3 hosts connected"."""
KEPT = "/var/lib/tulle/tulle_{}_amd64.deb"
BROKEN = "/run/systemd/system/tulle.service.d"


class MachineShell(Shell):
    """Runs scripts on a machine of the test."""

    def __init__(self, machine: Debian) -> None:
        self._machine = machine

    def _words(self, command: str) -> list[str]:
        return self._machine.words(*command.split())


@pytest.fixture
def first(lab: Lab, debian_packages: tuple[Path, Path]) -> Debian:
    """The first host of an encrypted cluster. Its root may log in to the others."""
    machine = Debian(lab, "bookworm", packages=SSH)
    machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}")
    machine.sh(f"echo '{SETTINGS}' >>/etc/default/tulle; tulle up")
    return machine


@pytest.fixture
def fresh(lab: Lab, first: Debian) -> Callable[..., Debian]:
    """Make a machine without tulle, on which the first host may log in as this user."""

    def make(suite: str = "bookworm", user: str = "root") -> Debian:
        machine = Debian(lab, suite, packages=SSH)
        if user != "root":
            machine.sh(f"useradd --create-home --shell /bin/bash {user}")
        can_log_in(first, machine, user=user)
        return machine

    return make


@pytest.mark.timeout(1800)
def test_one_command_adds_and_upgrades_hosts(
    lab: Lab,
    first: Debian,
    fresh: Callable[..., Debian],
    debian_packages: tuple[Path, Path],
    tmp_path: Path,
) -> None:
    """With dpkg as root, and without it by sudo. The join token is in no process list, and not kept."""
    second, third = fresh(), fresh(user="alice")
    third.sh(f"{HIDE_DPKG}; echo 'alice ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/alice")
    hosts = f"root@{second.address} alice@{third.address}"
    watch = "while sleep 0.05; do cat /proc/[0-9]*/cmdline; done >/run/seen 2>/dev/null"
    third.sh(f"systemd-run --quiet --unit=watch sh -c '{watch}'")
    first.sh(f"tulle set --published-addresses {first.address}")
    added = first.sh(f"tulle host add {hosts}", timeout=900)
    assert added.stderr.count(": published ports open only on 127.0.0.1") == 2
    assert (f"root@{second.address}: note: WireGuard is missing" in added.stderr) != has_wireguard()
    said = added.stdout
    assert sorted(said.splitlines()) == sorted(
        [f"root@{second.address}: connected, as h2", f"alice@{third.address}: connected, as h3"]
    )
    connect_containers(second, third)
    # The brackets keep the pattern from matching the command line of this search, which is recorded too.
    assert third.sh("grep -c 'tulle[1]' /run/seen", check=False).stdout == "0\n"
    for machine in (second, third):
        assert "TULLE_INVITATION" not in machine.sh("cat /etc/default/tulle; ls /tmp").stdout
        machine.sh("systemctl restart tulle")
        wait_until(lambda: machine.sh(ALL_CONNECTED.format(3)), 60, "it finds the others again")  # noqa: B023
    again = first.sh(f"tulle host add {hosts}").stdout
    assert again.count("connected already\n") == 2

    pings = Pings(third, tmp_path / "upgrade")
    later = first.put(debian_packages[1])
    said = first.sh(f"tulle host upgrade {later} {hosts}", timeout=900).stdout.splitlines()
    former, new = __version__, f"{__version__}+later"
    assert said == [f"{host}: {new} instead of {former}" for host in ("this host", *hosts.split())]
    assert pings.lost() == 0

    only_later = "ExecStartPre=grep -qF +later /usr/lib/tulle/package/control"
    second.sh(f"mkdir -p {BROKEN}; printf '[Service]\\n{only_later}\\n' >{BROKEN}/broken.conf")
    stopped = first.sh(f"tulle host upgrade {KEPT.format(former)} {hosts}", check=False, timeout=900)
    assert (stopped.returncode, stopped.stdout) == (1, f"this host: {former} instead of {new}\n")
    assert f"Not upgraded: alice@{third.address}" in stopped.stderr
    assert f"`tulle host upgrade {KEPT.format(new)}`" in stopped.stderr
    second.sh(f"tulle host upgrade {KEPT.format(new)}")
    wait_until(lambda: third.sh(f"{PING} -c 1 -W 1 web"), 60, "a ping by name")

    third.sh("tulle container detach netns:client; sh /usr/lib/tulle/package/uninstall --purge")
    assert third.sh(LEFT).stdout == ""


@pytest.mark.timeout(1800)
def test_a_host_that_cannot_be_added_stays_unchanged(
    lab: Lab,
    first: Debian,
    fresh: Callable[..., Debian],
    debian_packages: tuple[Path, Path],
    tmp_path: Path,
) -> None:
    """One line for each says why, and the others are added."""
    good, closed, old, other = fresh(), fresh(), fresh("bullseye"), fresh(user="bob")
    log = tmp_path / "interrupted"
    adding = first.start(
        "sh", "-c", f"echo $$ >/run/adding; exec tulle host add root@{good.address}", log=log
    )
    wait_until(lambda: "usr" in good.sh("ls -d /usr/lib/tulle || true").stdout, what="it is being installed")
    first.sh("kill -INT $(cat /run/adding)")  # Ctrl-C
    assert adding.wait(300) == 130
    assert "interrupted. Everything was undone there" in log.read_text()
    assert good.sh(LEFT).stdout == ""

    lab.switch.rules(f"ether type ip ip saddr {closed.address} tcp dport 6783 drop")
    hosts = [f"root@{machine.address}" for machine in (good, closed, old)]
    done = first.sh(f"tulle host add {' '.join(hosts)} bob@{other.address} eve@{other.address}", False, 900)
    assert done.returncode == 1
    assert done.stdout == f"root@{good.address}: connected, as h2\n"
    reasons = dict(line.split(": ", 1) for line in done.stderr.splitlines() if "@" in line)
    assert "no answer" in reasons[f"root@{closed.address}"]
    assert reasons[f"root@{closed.address}"].endswith("Everything was undone there")
    assert "its C library 2.31 is too old" in reasons[f"root@{old.address}"]
    assert "NOPASSWD" in reasons[f"bob@{other.address}"]
    assert f"`ssh eve@{other.address}` does not work" in done.stderr
    for machine in (closed, old, other):
        assert machine.sh(LEFT).stdout == ""

    other.sh("echo bob:secret | chpasswd; echo 'bob ALL=(ALL) ALL' >/etc/sudoers.d/bob")
    asked = first.typed(f"tulle host add bob@{other.address}", "Password of bob", "wrong", "secret")
    assert asked[0] == 0, asked[1]
    assert f"bob@{other.address}: connected, as " in asked[1]

    closed.sh(
        f"apt-get install -y {closed.put(debian_packages[0])}; tulle init --unauthenticated; ip netns add web"
    )
    closed.sh("tulle container attach netns:web")
    refused = first.sh(f"tulle host add root@{closed.address}", check=False)
    assert f"run `tulle join --invitation TOKEN {first.address}`" in refused.stderr
    lab.switch.rules()
    closed.sh(f"echo '{PASSWORD}' | tulle join --password-file - {first.address}")
    assert "netns:web" in closed.sh("tulle ps").stdout
    closed.sh("systemctl restart tulle")
    wait_until(lambda: closed.sh(ALL_CONNECTED.format(4)), 60, "it finds the others again")


def test_a_new_host_undoes_everything_if_the_command_never_returns(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    machine = Debian(lab, "bookworm", packages=SSH)
    with workplace(MachineShell(machine), "remove_package") as place:
        machine.sh(f"apt-get install -y {machine.put(debian_packages[0])}; tulle init --unauthenticated")
        timer = Path(place).name
        assert timer in machine.sh("systemctl list-timers").stdout
        machine.sh(f"systemctl start {timer}.service")  # what the timer does later
        wait_until(lambda: machine.sh(LEFT).stdout == "", 100, "nothing is left")
