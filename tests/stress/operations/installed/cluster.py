"""Three installed hosts, and the commands of their histories. Procedures follow the manual."""

import json
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any

from lab import run, wait_until
from lab.address_space import wait_for_address_space
from lab.debian import REPOSITORY
from stress.operations.cluster import Cluster
from stress.operations.containers import Container, parse_container
from stress.operations.history import FROM_RELEASE, ONLY_RELEASE, Finding
from stress.operations.installed.effects import Effects
from stress.operations.installed.sites import OWNERS, ROUTERS, SUBNETS, Sites
from stress.operations.installed.system import System
from stress.operations.workloads import HOSTS, SHARED_NETWORK, build_image
from systems.release.build import released_package
from tulle import __version__

RELEASE = "0.16.0"
_TESTED, _RELEASED = "/mnt/uploads/tested.deb", "/mnt/uploads/released.deb"


@cache
def _tested_package() -> Path:
    """Its version is later than the release's, even before the version number changes."""
    environment = os.environ | {"VERSION": f"{__version__}+tested"}
    built = run([REPOSITORY / "scripts/build-deb"], env=environment, timeout=1800)
    return REPOSITORY / built.stdout.partition(":")[0]


class InstalledCluster(Cluster):
    engines: dict[str, System]

    def _create_hosts(self) -> None:
        self.effects = Effects()
        self.drained = self.effects.drained
        self.members = [HOSTS[0]]
        """In the order in which they joined."""
        self.without_daemon = set(HOSTS[1:])
        self.disabled: set[str] = set()
        self.uninstalled: set[str] = set()
        self.purged: set[str] = set()
        self.outdated = set(
            HOSTS if FROM_RELEASE in self.variants and ONLY_RELEASE not in self.variants else ()
        )
        self.without_socket: set[str] = set()
        """Hosts on which an operator has stopped tulle-docker.socket, and so taken away Docker's driver."""
        self.banning: set[str] = set()
        self.revoked = ""
        self.reconnections: dict[str, list[str]] = {}
        """By host: the commands that ``cluster leave`` has printed."""
        self._rules: dict[tuple[str, str], frozenset[str]] = {}
        """By host and container ID: the names that ``policy`` commands have left allowed."""
        self._sites = Sites(self.lab, self.outside)
        uploads, live_restore = self._collect_uploads(), "live-restore" in self.variants
        self.engines = {
            host: System(self.lab, host, self._sites.private, uploads, live_restore and host == "h3")
            for host in HOSTS
        }

    def _collect_uploads(self) -> Path:
        (uploads := self.lab.directory / "uploads").mkdir()
        released = shutil.copy(released_package(RELEASE), uploads / "released.deb")
        shutil.copy(released if ONLY_RELEASE in self.variants else _tested_package(), uploads / "tested.deb")
        build_image(uploads)
        return uploads

    def _start(self) -> None:
        def install(system: System) -> None:
            system.provision()
            system.sh(f"dpkg --install {_RELEASED if self.outdated else _TESTED}")

        first, *others = HOSTS
        trust = ("--trusted-subnets", SUBNETS) if "kernel-path" in self.variants else ()
        with ThreadPoolExecutor() as pool:
            list(pool.map(install, self.engines.values()))
            self.engines[first].tulle("init", "--container-ipv6", "on-request", *trust)
            list(pool.map(lambda host: self._join(host, first), others))
        self.members.sort()  # so that a seed gives the same steps
        self.wait_connected()
        wait_for_address_space(self.lab.hosts)
        wait_until(lambda: all(SHARED_NETWORK in self.networks(host) for host in HOSTS))

    @property
    def running(self) -> list[str]:
        return [host for host in self.members if host not in self.without_daemon]

    @property
    def has_fault(self) -> bool:
        return self.running != self.members or bool(self.partitioned or self.revoked)

    def have_path(self, host: str, other: str) -> bool:
        return host == other or {self.partitioned, self.revoked}.isdisjoint((host, other))

    def runs_release(self, host: str) -> bool:
        return host in self.outdated or ONLY_RELEASE in self.variants

    def repairs(self) -> list[str]:
        repairs = [f"{self.partitioned} heal"] if self.partitioned else []
        for host in sorted(self.without_daemon.intersection(self.members)):
            install = f"{host} apt install ; " if host in self.uninstalled else ""
            start = "tulle up" if host in self.disabled else "systemctl start tulle"
            repairs.append(f"{install}{host} {start}")
        return [*repairs, f"{self.revoked} leave"] if self.revoked else repairs

    def status_of_all(self, host: str) -> Any:
        if any(map(self.runs_release, self.engines)):
            return None
        return json.loads(self.engines[host].sh("tulle status --json").stdout)

    def problems(self, host: str) -> dict[str, str]:
        notes = "--ignore host-network-limited,setting-ignored" if self.runs_release(host) else ""
        done = self.engines[host].sh(f"tulle status --check {notes} 2>&1", check=False)
        if done.returncode == 0:
            return {}
        problems = {code: text for text, code in re.findall(r"(.*?) \[([a-z0-9-]+)\](?:; |$)", done.stdout)}
        return problems or {f"exit status {done.returncode}": done.stdout}

    def _container(self, host: str, name: str) -> Container | None:
        status, inspection = self.engines[host].api("GET", f"/containers/{name}/json")
        if status != 200:
            return None
        if inspection["State"]["Pid"]:
            inspection["State"]["Pid"] = self.engines[host].outer_pid(inspection["Id"])
        container = parse_container(host, inspection, is_podman=False)
        container.allowed_names = self._rules.get((host, container.id), container.allowed_names)
        return container

    def execute(self, command: str) -> None:
        host, *words = command.split()
        system = self.engines[host]
        match words:
            case ["docker" | "compose" | "crash" | "sleep", *_]:
                super().execute(command)
            case ["netplan" | "sysctl" | "ufw", *_] | ["systemctl", _]:
                system.sh(" ".join(words))
            case ["systemctl", action, unit]:
                self._control_unit(host, action, unit)
            case ["apt", action]:
                self._change_package(host, action)
            case ["ban" | "unban" as action]:
                self._ban(host, action == "ban")
            case ["reboot", "clean" | "power" as kind]:
                system.reboot(kind == "clean")
                self.without_socket.discard(host)
                if host in self.members and host not in self.disabled:
                    self.without_daemon.discard(host)
            case ["partition" | "heal" as action]:
                self.partitioned = host if action == "partition" else ""
                self._sites.isolate(self.partitioned)
            case ["join", inviter]:
                self._join(host, inviter)
            case ["tulle", "up"] if host in self.members and host not in self.uninstalled:
                system.tulle("up")
                self._note_up(host)
            case _ if host in self.running:
                self._administer(host, words)

    def _administer(self, host: str, words: list[str]) -> None:
        """The commands that need the host's daemon."""
        match words:
            case ["tulle", "down"]:
                self._tulle(host, "down")
                self._note_down(host)
            case ["tulle", "policy", action, name, *rules]:
                self._change_policy(host, action, name, rules)
            case ["tulle", "host", "revoke", other]:
                self._tulle(host, "host", "revoke", other)
                self.revoked = other
            case ["tulle", *arguments]:
                self._tulle(host, *arguments)
            case ["add", other]:
                self._add(host, other)
            case ["upgrade", *others]:
                targets = (f"root@{self.engines[other].address}" for other in others)
                self._tulle(host, "host", "upgrade", _TESTED, *targets)
                self.outdated -= {host, *others}
            case ["edit-peers", address]:
                self._edit_peers(host, address)
            case ["reconnect"]:
                self.engines[host].sh("\n".join(self.reconnections.pop(host, ())))
            case [name] if name in self._PROCEDURES:
                self._PROCEDURES[name](self, host)
            case _:
                raise ValueError(f"unknown command {' '.join(words)!r}; see stress/operations/README.md")

    def _tulle(self, host: str, *arguments: str) -> str:
        output = self.engines[host].tulle(*arguments)
        self.effects.note(host, arguments)
        return output

    def _note_up(self, host: str) -> None:
        for hosts in (self.without_daemon, self.disabled, self.uninstalled, self.purged):
            hosts.discard(host)

    def _note_down(self, host: str) -> None:
        self.without_daemon.add(host)
        self.disabled.add(host)

    def _control_unit(self, host: str, action: str, unit: str) -> None:
        system = self.engines[host]
        if unit.startswith("tulle") and host in self.disabled:
            return
        if not unit.startswith("tulle"):
            system.sh("systemctl reset-failed docker")  # it allows only three starts a minute
        if action == "kill":
            system.kill(unit)
        elif action == "stop-start":
            system.sh(f"systemctl stop {unit}; sleep 2; systemctl start {unit} docker")
        else:
            system.sh(f"systemctl {action} {unit}")
        if (action, unit) == ("stop", "tulle"):
            self.without_daemon.add(host)
        elif action != "kill" and unit == "tulle":
            self.without_daemon.discard(host)
        if (action, unit) == ("stop", "tulle-docker.socket"):
            self.without_socket.add(host)
        elif unit == "tulle-docker.socket":
            self.without_socket.discard(host)

    def _ban(self, host: str, is_banned: bool) -> None:
        rule = f"deny proto tcp from {ROUTERS[host]} to any port 6783"
        self.engines[host].sh(f"ufw {rule}" if is_banned else f"ufw delete {rule}")
        self.banning = self.banning | {host} if is_banned else self.banning - {host}

    def _change_package(self, host: str, action: str) -> None:
        if action == "install":
            self.engines[host].apt(f"install --reinstall {_TESTED}")
            for hosts in (self.outdated, self.uninstalled, self.purged):
                hosts.discard(host)
        elif host not in self.purged:
            self.engines[host].apt(f"{action} tulle")
            self._note_down(host)
            self.uninstalled.add(host)
            if action == "purge":
                self._note_purge(host)

    def _note_purge(self, host: str) -> None:
        self._note_departure(host)
        self.uninstalled.add(host)
        self.purged.add(host)
        self.outdated.discard(host)
        self.effects.options[host].clear()
        self.reconnections.pop(host, None)

    def _downgrade(self, host: str) -> None:
        self.engines[host].apt(f"install --allow-downgrades {_RELEASED}")
        self.outdated.add(host)

    def _edit_peers(self, host: str, address: str) -> None:
        file = self.engines[host].root / "etc/default/tulle"
        if address not in (settings := file.read_text()) and 'TULLE_PEERS="' in settings:
            file.write_text(settings.replace('TULLE_PEERS="', f'TULLE_PEERS="{address} '))
            self.engines[host].sh("systemctl restart tulle")
            self.effects.note(host, ["host", "connect", address])

    def _change_policy(self, host: str, action: str, name: str, rules: list[str]) -> None:
        if container := self._container(host, name):
            self._tulle(host, "policy", action, name, *rules)
            allowed = container.allowed_names
            self._rules[host, container.id] = allowed.union(rules) if action == "add" else allowed - {*rules}
            if action == "reset":
                del self._rules[host, container.id]

    def _join(self, host: str, inviter: str) -> None:
        if host not in self.members and host not in self.uninstalled and inviter in self.running:
            (printed,) = re.findall(r"^tulle (join .*)", self._tulle(inviter, "host", "invite"), re.MULTILINE)
            self._tulle(host, *printed.split())
            self._note_arrival(host, inviter)

    def _add(self, host: str, other: str) -> None:
        if other not in self.members:
            self._tulle(host, "host", "add", f"root@{self.engines[other].address}")
            self._note_arrival(other, host)

    def _note_arrival(self, host: str, inviter: str) -> None:
        self.members.append(host)
        self._note_up(host)
        self.effects.seeds[host].add(self.engines[inviter].address)

    def _note_departure(self, host: str) -> None:
        self.members = [member for member in self.members if member != host]
        self._note_down(host)
        self.effects.drop_state(host)

    def _leave(self, host: str) -> None:
        connected = [found.name for found in self.containers() if found.host == host and found.endpoints]
        output = self._tulle(host, "cluster", "leave", *(["--force"] if host == self.revoked else []))
        self._tulle(host, "down")
        self.reconnections[host] = re.findall(r"docker network connect [^`\n]*", output)
        if not all(name in output for name in connected):
            raise Finding("command", f"`cluster leave` has disconnected {connected}, but printed: {output}")
        self._note_departure(host)
        if host == self.revoked:
            self.revoked = ""
            self._remove(host)
        self._forget(host)

    def _remove(self, host: str) -> None:
        self._tulle(self.running[0], "host", "rm", "--force", host)

    def targets(self, host: str) -> set[str]:
        return {target.partition(":")[0] for target in self.engines[host].host.view("targets").split()}

    def _forget(self, host: str) -> None:
        for member in self.running:
            for address in sorted(self.effects.specified[member]):
                if OWNERS.get(address) == host:
                    self._tulle(member, "host", "forget", address)

    def _change_address(self, host: str) -> None:
        system = self.engines[host]
        former = system.address
        system.change_address()
        for member in self.running:
            if former in self.effects.specified[member]:
                self._tulle(member, "host", "connect", system.address)
                self._tulle(member, "host", "forget", former)

    def _replace_disk(self, host: str) -> None:
        self.engines[host].replace_disk()
        self.banning.discard(host)

    def _lose(self, host: str) -> None:
        self._replace_disk(host)
        self._note_purge(host)
        self._remove(host)
        self._forget(host)

    def _move_to_new_disk(self, host: str) -> None:
        self.engines[host].sh("systemctl stop tulle")
        self._restore(host, [host])

    def _lose_all(self, host: str) -> None:
        others = [member for member in self.members if member != host]
        self._restore(host, self.members)
        for other in others:
            self._note_purge(other)
        for other in others:
            self._remove(other)
        self._tulle(host, "set", "--unset", "peers")
        for other in others:
            self._forget(other)
        self.effects.drop_targets(host)
        self._tulle(host, "cluster", "rotate")

    def _restore(self, host: str, lost: list[str]) -> None:
        """Back up a host, and restore it after these hosts have got new disks."""
        system = self.engines[host]
        system.tulle("backup", "/srv/backup.db")
        saved = {path: (system.root / path).read_bytes() for path in ("srv/backup.db", "etc/default/tulle")}
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._replace_disk, lost))
        self._change_package(host, "install")
        for path, content in saved.items():
            (system.root / path).write_bytes(content)
        system.sh("install -D -m 600 /srv/backup.db /var/lib/tulle/tulle.db; tulle up")

    _PROCEDURES = {  # noqa: RUF012
        "downgrade": _downgrade,
        "leave": _leave,
        "new-address": _change_address,
        "new-disk": _move_to_new_disk,
        "lose": _lose,
        "lose-all": _lose_all,
    }
