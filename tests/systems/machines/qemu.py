"""Whole Debian machines in QEMU, on a LAN with DHCP in a network namespace that has no route out."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from lab import Lab, wait_until
from lab.namespace import Namespace, run

# Some clouds have a /dev/kvm without the CPU's support, and Debian's kernels do not start there.
HAS_KVM = os.access("/dev/kvm", os.W_OK) and bool(
    re.search(r"\b(vmx|svm)\b", Path("/proc/cpuinfo").read_text())
)
TIMEOUT = 120 if HAS_KVM else 900
"""Seconds for a boot or a command."""
PROBE_PAUSE = 0.5 if HAS_KVM else 3
"""Seconds between continuous probes. More frequent probes would take most of an emulated CPU, on which any
gap in the policy or the traffic also lasts more than ten times as long."""
KERNEL_PARAMETERS = (
    *("root=/dev/nvme0n1", "rootwait", "rw", "console=ttyS0", "loglevel=4", "no_timer_check", "tsc=reliable"),
    # These save time in emulation.
    *("mitigations=off", "norandmaps", "init_on_alloc=0", "cryptomgr.notests", "lsm=apparmor", "audit=0"),
    *("preempt=none", "nowatchdog", "randomize_kstack_offset=off", "hardened_usercopy=off"),
)
SSH_OPTIONS = (
    *("BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=error"),
    *("ControlMaster=auto", "ControlPersist=600"),  # a handshake takes seconds in emulation
    *("ConnectTimeout=60", "ServerAliveInterval=10", "ServerAliveCountMax=30"),
)


class Lan(Namespace):
    """192.0.2.0/24, as in the manual. ``image``: the directory that scripts/machine-disk prints."""

    def __init__(self, lab: Lab, image: Path) -> None:
        super().__init__(f"{lab.prefix}lan")
        self.directory = lab.directory
        self.image = image
        self.machines: list[Machine] = []
        self._dhcp: subprocess.Popen[str] | None = None
        lab.adopt(self)
        self.ip("link add lan up type bridge", "address add 192.0.2.254/24 dev lan")

    def machine(self, address: str) -> Machine:
        """A new machine, which is turned off."""
        self.machines.append(Machine(self, len(self.machines) + 1, address))
        self.restart_dhcp()
        return self.machines[-1]

    def restart_dhcp(self) -> None:
        """Serve the machines' current addresses."""
        self.stop_dhcp()
        self._dhcp = self.start(
            *("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"),
            *("--interface=lan", "--dhcp-authoritative", "--leasefile-ro", "--dhcp-range=192.0.2.0,static"),
            *(f"--dhcp-host={machine.mac},{machine.address}" for machine in self.machines),
        )

    def stop_dhcp(self) -> None:
        if self._dhcp:
            self._dhcp.kill()
            self._dhcp.wait()


class Machine:
    def __init__(self, lan: Lan, number: int, address: str) -> None:
        self.name = f"h{number}"
        self.address = address
        self.mac = f"52:54:00:00:00:{number:02x}"
        self.console = lan.directory / f"{self.name}.console"
        self._lan = lan
        self._uuid = f"00000000-0000-4000-8000-{number:012}"
        self._disk = lan.directory / f"{self.name}.qcow2"
        self._qemu: subprocess.Popen[str] | None = None
        run(["qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", lan.image / "disk", self._disk])
        lan.ip(f"tuntap add {self.name} mode tap", f"link set {self.name} master lan up")

    @property
    def is_on(self) -> bool:
        return self._qemu is not None and self._qemu.poll() is None

    def power_on(self, clock: str = "utc", show_units: bool = False) -> None:
        """``clock``: the date of the hardware clock. ``show_units``: on the console, as they start."""
        assert not self.is_on
        accelerator, cpu = ("kvm", "max") if HAS_KVM else ("tcg", "qemu64")
        parameters = " ".join(
            (*KERNEL_PARAMETERS, f"systemd.hostname={self.name}", f"systemd.show_status={show_units:d}")
        )
        with self.console.open("w") as console:
            self._qemu = self._lan.start(
                *("qemu-system-x86_64", "-machine", f"q35,accel={accelerator}", "-cpu", cpu, "-m", "1500"),
                *("-nodefaults", "-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci"),
                *("-uuid", self._uuid, "-rtc", f"base={clock}", "-kernel", self._lan.image / "kernel"),
                *("-drive", f"file={self._disk},if=none,id=disk", "-device", "nvme,drive=disk,serial=1"),
                *("-append", parameters, "-netdev", f"tap,id=lan,ifname={self.name},script=no,downscript=no"),
                *("-device", f"virtio-net-pci,netdev=lan,romfile=,mac={self.mac}"),
                output=console,
            )

    def cut_power(self) -> None:
        """What is only in the machine's page cache is lost."""
        assert self._qemu
        self._qemu.kill()
        self._qemu.wait()
        self._lan.run(*self._ssh("-Oexit"), check=False)

    def copy_disk_from(self, other: Machine) -> None:
        assert not other.is_on
        shutil.copy(other._disk, self._disk)

    def wait_booted(self) -> None:
        booted = "systemctl is-system-running --wait | grep -E 'running|degraded'"
        wait_until(lambda: self.sh(booted), TIMEOUT, f"{self.name} has booted", interval=3)

    def wait_for_console(self, pattern: str) -> None:
        wait_until(
            lambda: re.search(pattern.encode(), self.console.read_bytes()), TIMEOUT, pattern, interval=1
        )

    def sh(
        self, script: str, check: bool = True, timeout: float = TIMEOUT
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell script in root's home directory."""
        return self._lan.run(*self._ssh(), f"set -e\n{script}", check=check, text="", timeout=timeout)

    def write(self, path: str, content: bytes) -> None:
        command = ["nsenter", f"--net={self._lan.path}", *self._ssh(), f"install -D /dev/stdin {path}"]
        subprocess.run(command, input=content, check=True)

    def _ssh(self, *options: str) -> list[str]:
        files = ["-F/dev/null", f"-i{self._lan.image}/key", f"-S{self._lan.directory}/{self.name}.ssh"]
        return ["ssh", *files, *(f"-o{option}" for option in SSH_OPTIONS), *options, f"root@{self.address}"]


def shut_down(*machines: Machine) -> None:
    for machine in machines:
        machine.sh("systemctl poweroff", check=False)  # the connection may end first
    wait_until(lambda: not any(machine.is_on for machine in machines), TIMEOUT, "power off", interval=1)
    for machine in machines:
        machine.cut_power()
