"""A host of the lab with a Debian system of its own, started by systemd, in namespaces of this machine.

Its files are a fresh root file system made by debootstrap, kept in build/roots; changes go to a layer that is
thrown away. It has no route to the internet.
"""

import errno
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from lab.host import Host
from lab.namespace import run
from lab.wait import wait_until

if TYPE_CHECKING:
    from lab.lab import Lab

REPOSITORY = Path(__file__).parents[1]
PACKAGES = ("systemd", "netbase", "iproute2", "iputils-ping")
BOOT = Path(__file__).with_name("boot-debian")


def fresh_root(suite: str, *packages: str) -> Path:
    """The files of a release, with these packages installed too; made once."""
    made = run([REPOSITORY / "scripts" / "debian-root", suite, *PACKAGES, *packages], timeout=3600)
    return Path(made.stdout.strip())


def cgroups() -> Path:
    """Where this machine has the second version of control groups."""
    return Path(
        run(
            ["findmnt", "--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET"]
        ).stdout.strip()
    )


def _removed(group: Path) -> bool:
    try:
        group.rmdir()
    except OSError as error:
        return error.errno == errno.ENOENT
    return True


class Debian:
    """A machine that runs. ``supervised``: by systemd; else there is nothing but a shell.

    ``packages`` are installed in addition to those that every machine has. ``files``, by path, are written
    before it boots.
    """

    def __init__(
        self,
        lab: Lab,
        suite: str,
        supervised: bool = True,
        packages: Sequence[str] = (),
        files: Mapping[str, str] | None = None,
    ) -> None:
        self.host: Host = lab.host()
        self.address = str(self.host.address)
        layer = self.host.directory / "files"
        layer.mkdir()
        for path, text in (files or {}).items():
            file = layer / path.removeprefix("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        self._suite, self._supervised = suite, supervised
        self._layers = f"{layer}:{fresh_root(suite, *packages)}"
        self._place = self._prepare_disk()
        lab.at_end(self._end)
        self._boot()

    def _prepare_disk(self) -> Path:
        return self.host.directory / "machine"

    def _boot(self) -> None:
        suite, supervised = self._suite, self._supervised
        init = "/lib/systemd/systemd" if supervised else "/bin/sleep infinity"
        isolated = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        self._cgroup = cgroups() / self.host.name
        self._cgroup.mkdir()
        with (self.host.directory / "boot.log").open("w") as log:
            self._process = self.host.start(
                *isolated,
                BOOT,
                self._layers,
                self._place,
                self._cgroup,
                self.host.short,
                init,
                output=log,
            )
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        wait_until(lambda: bool(children.read_text()), what="the machine's first process")
        self._first = children.read_text().strip()
        program = Path(f"/proc/{self._first}/exe")  # until this is the init, its files are those outside
        wait_until(lambda: program.readlink().name == Path(init.split()[0]).name, 60, f"{suite} starts")
        if supervised:
            ready = "systemctl is-system-running | grep -qE 'running|degraded'"
            wait_until(lambda: self.sh(ready, check=False).returncode == 0, 120, f"{suite} has started")

    @property
    def root(self) -> Path:
        """Its files, as seen from the test."""
        return Path(f"/proc/{self._first}/root")

    def sh(self, script: str, check: bool = True, timeout: float = 300) -> subprocess.CompletedProcess[str]:
        """Run a shell script as root on this machine."""
        return run(self.words("/bin/sh", "-ec", script), check=check, timeout=timeout)

    def sh_with_downloads(self, script: str, timeout: float = 300) -> subprocess.CompletedProcess[str]:
        """As ``sh``, but in the network of the machine that runs the lab, so that it can download."""
        resolver = self.root / "etc/resolv.conf"
        own = resolver.read_bytes()
        run([REPOSITORY / "scripts/download-settings", f"{self.root}/"])
        words = [word for word in self.words("/bin/sh", "-ec", script) if word != "--net"]
        try:
            return run(words, timeout=timeout)
        finally:
            resolver.write_bytes(own)

    def start(self, *command: str, log: Path) -> subprocess.Popen[str]:
        """Start a command on this machine and go on."""
        with log.open("w") as output:
            return subprocess.Popen(self.words(*command), stdout=output, stderr=output, text=True)

    def typed(self, command: str, question: str, *answers: str) -> tuple[int, str]:
        """Run a command in a terminal, and answer its questions; its exit status, and what it printed."""
        ours, its = os.openpty()
        with subprocess.Popen(
            self.words("setsid", "--ctty", "--wait", "/bin/sh", "-ec", command),
            stdin=its,
            stdout=its,
            stderr=its,
        ) as process:
            os.close(its)
            said, waiting = "", list(answers)
            with open(ours, "r+b", buffering=0) as terminal, suppress(OSError):  # it ended
                while part := terminal.read(4096):
                    said += part.decode(errors="replace")
                    if waiting and said.count(question) > len(answers) - len(waiting):
                        terminal.write(f"{waiting.pop(0)}\n".encode())
        return process.returncode, said

    def put(self, file: Path) -> str:
        """Copy a file or directory to this machine; its path there."""
        pack = ["tar", "-C", str(file.parent), "-c", file.name]
        with subprocess.Popen(pack, stdout=subprocess.PIPE) as packed:
            subprocess.run(self.words("tar", "-C", "/mnt", "-x"), stdin=packed.stdout, check=True)
        assert packed.returncode == 0
        return f"/mnt/{file.name}"

    def _end(self) -> None:
        self._process.kill()
        self._process.wait()
        for group in sorted(self._cgroup.rglob("*/"), reverse=True):
            wait_until(partial(_removed, group), what="the machine's processes are gone")
        wait_until(lambda: _removed(self._cgroup), what="the machine's processes are gone")

    def words(self, *command: str) -> list[str]:
        """The command with which to run one on this machine."""
        kinds = ["--mount", "--uts", "--ipc", "--pid", "--net", "--cgroup", "--root", "--wd"]
        path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        return ["nsenter", f"--target={self._first}", *kinds, "env", "-i", path, "HOME=/root", *command]


class RebootableDebian(Debian):
    """Its files, and Docker's, outlast a `reboot`."""

    def _prepare_disk(self) -> Path:
        self.host.lab.small_state(self.host, kilobytes=4 << 20)
        (self.host.state / "docker").mkdir()
        return self.host.state

    def cut_power(self) -> None:
        """No packet tells other machines. ``finish_reboot`` turns it on again."""
        self.host.lab.switch.ip(f"link set {self.host.switch_port} nomaster")
        self._process.kill()

    def finish_reboot(self) -> None:
        """Wait for the shutdown, and boot in a new network namespace with the same IPv4 addresses."""
        host, switch = self.host, self.host.lab.switch
        wait_until(lambda: self._process.poll() is not None, 120, "the machine has shut down")
        self._end()
        (uplink,) = json.loads(host.run("ip", "-j", "address", "show", "eth0").stdout)
        switch.ip(f"link delete {host.switch_port}")
        host.delete()
        host.create()
        switch.plug(host, "eth0", host.switch_port)
        host.ip(f"link set eth0 address {uplink['address']}")
        for address in uplink["addr_info"]:
            if address["family"] == "inet":
                host.ip(f"address add {address['local']}/{address['prefixlen']} dev eth0")
        self._boot()
