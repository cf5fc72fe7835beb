"""A server as Ubuntu configures it, made from Debian 13. It takes the place of a lab ``Engine``."""

import json
import shlex
from ipaddress import IPv4Address
from pathlib import Path

from lab import Lab, run, wait_until
from lab.debian import RebootableDebian, fresh_root
from lab.engines import Engine
from lab.lookups import NAME_SERVER
from lab.switch import Switch
from stress.operations.installed.sites import PRIVATE, PUBLIC, ROUTERS
from stress.operations.workloads import IMAGE

ALLOWED_PORT = 9000
"""ufw allows it, and SSH."""
_SUITE = "trixie"
_PACKAGES = (
    *("openssh-server", "docker.io", "docker-cli", "systemd-sysv", "dbus", "systemd-resolved"),
    *("needrestart", "ufw", "netplan.io", "udev"),
)
_NETPLAN = "/etc/netplan/50-server.yaml"
_FILES = {
    "/etc/apt/sources.list": "",
    "/etc/needrestart/conf.d/automatic.conf": "@nrconf{qw(restart kernelhints ucodehints)} = ('a', 0, 0);\n",
    "/etc/sysctl.d/10-network-security.conf": "net.ipv4.conf.*.rp_filter=2\n",
    "/etc/systemd/resolved.conf.d/server.conf": "[Resolve]\nLLMNR=no\nMulticastDNS=no\n",
    # With a read-only /sys, networkd does not wait for udev.
    "/etc/systemd/system/systemd-networkd.service.d/lab.conf": "[Unit]\nWants=sys-ro.service\n",
    "/etc/systemd/system/sys-ro.service": (
        "[Unit]\nDefaultDependencies=no\nBefore=systemd-networkd.service\n"
        "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=mount -o remount,bind,ro /sys\n"
    ),
    "/etc/ufw/ufw.conf": "ENABLED=yes\nLOGLEVEL=off\n",
    "/etc/ssh/ssh_config.d/lab.conf": "StrictHostKeyChecking accept-new\n",
}
_MASKED = (
    "sysctl.d/*.conf",
    "systemd/system/systemd-udev*.s*[et]",
    "systemd/system/*.timer",
    "tmpfiles.d/static-*",
)
"""These would change the settings and devices of the machine that runs the lab."""


def _netplan(host: str, address: str) -> str:
    uplink = {
        "addresses": [f"{address}/24"],
        "routes": [{"to": "default", "via": ROUTERS[host]}],
        "nameservers": {"addresses": [NAME_SERVER]},
        "accept-ra": False,
    }
    interfaces = {"eth0": uplink}
    if host in PRIVATE:
        interfaces["eth1"] = {"addresses": [f"{PRIVATE[host]}/24"], "accept-ra": False}
    return json.dumps({"network": {"version": 2, "ethernets": interfaces}})


class System(RebootableDebian):
    """``uploads`` becomes /mnt/uploads: the packages and the image."""

    api = Engine.api

    def __init__(self, lab: Lab, name: str, private: Switch, uploads: Path, live_restore: bool) -> None:
        defaults = fresh_root(_SUITE, *_PACKAGES) / "usr/lib"
        files = {f"/etc/{file.relative_to(defaults)}": "" for glob in _MASKED for file in defaults.glob(glob)}
        files["/etc/docker/daemon.json"] = json.dumps({"live-restore": live_restore})
        files["/etc/hosts"] = f"127.0.0.1 localhost\n127.0.1.1 {name}\n"
        files[_NETPLAN] = _netplan(name, PUBLIC[name][0])
        super().__init__(lab, _SUITE, packages=_PACKAGES, files=files | _FILES)
        self.name, self._private, self._uploads = name, private, uploads
        self._set_address(PUBLIC[name][0])
        self.log = self.host.directory / "journal.log"

    def _boot(self) -> None:
        """``_power_on`` boots, after the links and the disk are ready."""

    def _power_on(self) -> None:
        self.host.ip("address flush dev eth0 scope global")  # netplan adds them
        if self.name in PRIVATE:
            self._private.run("ip", "link", "delete", self.name, check=False)  # of the last boot
            self._private.plug(self.host, "eth1", self.name)
            self.host.ip(f"link set eth1 address 02:00:00:00:01:0{self.host.number}")
        super()._boot()
        self.socket, self.host.socket_path = self.root / "run/docker.sock", self.root / "run/tulle/tulle.sock"

    def provision(self) -> None:
        """The first boot from a new disk."""
        self._power_on()
        self.sh(f"""
            cd {self.put(self._uploads)}
            key=/etc/ssh/ssh_host_ed25519_key  # the same on all systems
            install -D -m 600 $key ~/.ssh/id_ed25519; cp $key.pub ~/.ssh/authorized_keys
            ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
            ln -s /bin/true /usr/local/bin/udevadm  # for netplan
            chmod 600 {_NETPLAN}
            ufw allow 22,{ALLOWED_PORT}/tcp
            docker import --change 'CMD ["/server"]' server.tar {IMAGE}
        """)
        self.failing_without_tulle = self.failed_units()

    def reboot(self, is_clean: bool) -> None:
        if is_clean:
            self.sh("reboot", check=False)  # the shutdown may kill it
        else:
            self._process.kill()
        self.finish_reboot()
        self._power_on()

    def replace_disk(self) -> None:
        self.read_journal()
        self._process.kill()
        self.finish_reboot()
        run(["find", self._place, "-xdev", "-mindepth", "1", "-delete"])
        (self._place / "docker").mkdir()
        (self.host.directory / f"files{_NETPLAN}").write_text(_netplan(self.name, self.address))
        self.provision()

    def change_address(self) -> None:
        (address,) = set(PUBLIC[self.name]) - {self.address}
        self.sh(f"echo {shlex.quote(_netplan(self.name, address))} >{_NETPLAN}; netplan apply")
        self._set_address(address)

    def _set_address(self, address: str) -> None:
        self.address, self.host.address = address, IPv4Address(address)

    def docker(self, *arguments: str) -> None:
        run(self.words("docker", *arguments))

    def tulle(self, *arguments: str) -> str:
        done = run(self.words("tulle", *arguments), text="", timeout=200)
        return done.stdout + done.stderr

    def apt(self, arguments: str) -> None:
        self.sh(f"DEBIAN_FRONTEND=noninteractive apt-get --yes {arguments} </dev/null")

    def kill(self, unit: str) -> None:
        """Kill its main process, if it has one, and wait for the next."""
        show = f"systemctl show --value --property=MainPID {unit}"
        if pid := int(self.sh(show).stdout):
            self.sh(f"kill -KILL {pid}")
            is_back = f"[ $({show}) != {pid} ]; systemctl is-active {unit}"
            wait_until(lambda: self.sh(is_back), 60, f"systemd restarts {unit}", interval=1)

    def failed_units(self) -> set[str]:
        lines = self.sh("systemctl --failed --plain --no-legend").stdout.splitlines()
        return {line.split()[0] for line in lines}

    def outer_pid(self, container_id: str) -> int:
        """A container's process in the lab's PID namespace; 0 if it has none."""
        try:
            pids = (self._cgroup / f"system.slice/docker-{container_id}.scope/cgroup.procs").read_text()
        except OSError:  # it has just exited
            return 0
        return min(map(int, pids.split()), default=0)

    def private_bytes_sent(self) -> int:
        return int((self.root / "sys/class/net/eth1/statistics/tx_bytes").read_text())

    def read_journal(self) -> str:
        """The new entries. They are appended to ``log``, and tulle's to the lab host's log too."""
        entries = self.sh("journalctl -q -o short-precise --cursor-file=/var/journal-cursor").stdout
        with self.log.open("a") as everything, self.host.log.open("a") as own:
            everything.write(entries)
            own.writelines(line for line in entries.splitlines(True) if " tulle[" in line or " env[" in line)
        return entries
