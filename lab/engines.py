"""Real Docker Engines on hosts of the lab.

    one, two = engines(lab, 2)          # two hosts with an engine each, both answering
    one.host.launch()                   # tulle's daemon, among the same mounts, with its DOCKER_HOST
    ident = one.run("web", "sleep", "1000", options=["--cap-add", "NET_ADMIN"])
    one.docker("exec", "web", "ip", "address")

Such a host has mounts and a host name of its own: ``/run/docker`` (where plugins put their sockets),
``/run/containerd``, ``/etc/docker`` and ``/var/lib/docker`` are private to it, so that engines do not see
each other, and so are ``/etc/resolv.conf`` and ``/sys/class/net``. Everything else is the machine's,
``/run/netns`` included.

What the engines started ends with the lab, also after Ctrl-C and ``kill -9`` (see ``lab.reaper``).
"""

import contextlib
import functools
import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lab import machine
from lab.engine_image import image_archive
from lab.host import Host
from lab.namespace import CommandFailed, run
from lab.wait import SLOWNESS, freeze, wait_until

if TYPE_CHECKING:
    from lab.lab import Lab

CLIENT = "/usr/bin/docker"
"""The client of Debian's docker.io; there may be others on the path."""

IMAGE = "busybox:lab"
"""Busybox with all its applets, among them sh, ping, nslookup, wget, httpd and nc; no default command."""

_PROGRAMS = ("dockerd", "containerd", "runc", CLIENT, "/usr/bin/busybox")
_PRIVATE = ("/run/docker", "/run/containerd", "/etc/docker", "/var/lib/docker")
_CLI_PLUGINS = "/usr/libexec/docker/cli-plugins"
_READY = 60
"""Seconds that an engine may take to answer, or to end, on a busy machine."""

_GONE = 20
"""Seconds that killed processes may take to disappear."""


@functools.cache
def missing() -> str:
    """Why there can be no engines on this machine, or an empty string when there can."""
    absent = [program for program in _PROGRAMS if shutil.which(program) is None]
    if absent:
        return f"needs {', '.join(absent)}, which scripts/setup installs"
    return machine.missing()


@functools.cache
def _options_for(dockerd: str) -> list[str]:
    """Current engines get Docker 29's default image store, containerd's, unless LAB_IMAGE_STORE=classic."""
    version = re.search(r"version (\d+)", run([dockerd, "--version"]).stdout)
    major = int(version[1]) if version else 0
    options = []
    if major >= 28:
        is_classic = os.environ.get("LAB_IMAGE_STORE") == "classic"
        options.append(f"--feature=containerd-snapshotter={'false' if is_classic else 'true'}")
    if major >= 29:  # it asks for time namespaces, which Debian 12's runc does not know
        options.append("--feature=time-namespaces=false")
    return options


def matching_client() -> str:
    """The client of the engine's own version."""
    beside = Path(shutil.which("dockerd") or "/usr/sbin/dockerd").with_name("docker")
    return str(beside) if beside.exists() else CLIENT


def engines(lab: Lab, count: int) -> list[Engine]:
    """So many hosts with engines that answer and have the image; no tulle runs on them yet."""
    made = [Engine(lab) for _ in range(count)]
    for engine in made:
        engine.begin_start()
        if machine.is_guest():  # too slow for several at once: dockerd waits only 15 s for containerd
            engine.wait_ready()
    for engine in made:
        engine.wait_ready()
    return made


def joined_engines(lab: Lab, count: int, *arguments: object) -> list[Engine]:
    """Engines whose hosts' daemons have joined one mesh; the arguments are for ``launch``."""
    made = engines(lab, count)
    lab.form_cluster([engine.host for engine in made], *arguments)
    for engine in made:
        engine.wait_network()
    return made


def swarm_managers(lab: Lab, count: int) -> list[Engine]:
    """Joined engines that also manage one swarm. The first is its leader."""
    first, *others = managers = joined_engines(lab, count)
    first.docker("swarm", "init", "--advertise-addr", first.host.address)
    token = first.docker("swarm", "join-token", "--quiet", "manager").stdout.strip()
    for engine in others:
        own = ("--advertise-addr", engine.host.address)
        engine.docker("swarm", "join", "--token", token, *own, f"{first.host.address}:2377")
    return managers


class EngineHost(Host):
    """A host with mounts and a host name of its own, for whatever runs on it, tulle's daemon included.

    The directories ``places`` are its own. The directories ``shadowed`` have the machine's files, but new
    files there are its own. So nothing is left on the machine, except for empty mount points in ``/run``.
    """

    places: tuple[str, ...] = _PRIVATE
    shadowed: tuple[str, ...] = ()

    def mounts(self) -> dict[str, Path]:
        """Further directories that are others on this host, and where these are."""
        return {}

    def create(self) -> None:
        super().create()
        self.lab.remember_engine(self.name)
        absent = [Path(place) for place in self.places if not os.path.exists(place)]
        parents = [str(place.parent) for place in absent if not place.is_relative_to("/run")]
        shadowed = sorted(filter(os.path.isdir, {*self.shadowed, *parents}))
        lines = [f"[ ! -e /etc/resolv.conf ] || mount --bind {self.resolv_conf} /etc/resolv.conf"]
        lines += self._own_interfaces()
        lines += [line for directory in shadowed for line in self._shadow(directory)]
        for place in self.places:
            private = self.private(place)
            private.mkdir(parents=True, exist_ok=True)
            lines.append(f"mount --bind -o X-mount.mkdir {private} {place}")
        lines += self._own_cli_plugins()
        lines += [f"mount --bind {other} {place}" for place, other in self.mounts().items()]
        script = "\n".join(["set -e", *lines, f"hostname {self.short}", "echo made", "exec sleep infinity"])
        apart = ["unshare", "--mount", "--uts", "--propagation", "slave", "sh", "-c", script]
        self._keeper = self.start(*apart, output=subprocess.PIPE)
        assert self._keeper.stdout is not None
        said = self._keeper.stdout.readline()
        assert said == "made\n", f"the mounts of {self.name} could not be made: {said}"

    def _own_interfaces(self) -> list[str]:
        """The commands that show this host's interfaces in sysfs. Docker 28 sleeps if it misses one there.

        A new mount of all of ``/sys`` would hide the control groups.
        """
        sysfs = self.private("/sys")
        sysfs.mkdir(parents=True, exist_ok=True)
        binds = [f"mount --bind {sysfs}/{path} /sys/{path}" for path in ("class/net", "devices/virtual/net")]
        return [f"mount -t sysfs sysfs {sysfs}", *binds, f"umount {sysfs}"]

    def _own_cli_plugins(self) -> list[str]:
        """The command that gives this host its own inodes for the machine's Compose, if that is installed.

        A daemon can hold a file lease on that executable, which would otherwise affect all hosts and labs.
        """
        if not os.path.isdir(_CLI_PLUGINS) or any(map(_CLI_PLUGINS.startswith, self.places)):
            return []
        empty = self.private(_CLI_PLUGINS)
        empty.mkdir(parents=True, exist_ok=True)
        return [f"mount -t overlay overlay -o lowerdir={_CLI_PLUGINS}:{empty} {_CLI_PLUGINS}"]

    def _shadow(self, directory: str) -> list[str]:
        """The commands that replace a directory by a private one with the same entries, except for
        tulle's."""
        private = self.private(directory)
        private.mkdir(parents=True)
        table = []
        for entry in Path(directory).iterdir():
            own = private / entry.name
            if entry.name == "tulle":
                continue
            if entry.is_symlink():
                own.symlink_to(entry.readlink())
                continue
            if entry.is_dir():
                own.mkdir()
            else:
                own.touch()
            source, target = (str(path).replace(" ", r"\040") for path in (entry, own))
            table.append(f"{source} {target} none rbind,nofail\n")
        fstab = private.with_name(f"{private.name}.fstab")  # one process for all entries
        fstab.write_text("".join(table))
        return [
            f"mount --bind {private} {private}",
            f"mount --all --fstab {fstab}",
            f"mount --move {private} {directory}",  # the machine's files are not below the lab's directory
        ]

    def _enter(self) -> list[str]:
        entered = super()._enter()
        keeper: subprocess.Popen[str] | None = getattr(self, "_keeper", None)
        if keeper is None:
            return entered
        return [*entered, f"--mount=/proc/{keeper.pid}/ns/mnt", f"--uts=/proc/{keeper.pid}/ns/uts"]

    def private(self, place: str) -> Path:
        """Where the host's own ``/run/docker`` and its like are, seen from outside of the host."""
        return self.directory / "mounts" / place.lstrip("/").replace("/", "-")

    def environment(self) -> dict[str, str]:
        """As any host's, and what Docker's executables need."""
        kept = super().environment()
        del kept["TULLE_RESOLV_CONF"]  # it is mounted at the usual path
        return {
            **kept,
            "DOCKER_CONFIG": str(self.directory / "docker-config"),
            "PATH": f"{kept.get('PATH', '/usr/bin:/bin')}:/usr/sbin:/sbin",
        }


class Engine:
    """A Docker Engine, and ``host`` on which it runs. ``options`` are dockerd's, used from the next start on.

    ``socket`` is its API. ``image`` is there as soon as ``wait_ready`` or ``start`` returned.
    """

    image = IMAGE

    def __init__(self, lab: Lab, short: str | None = None, kind: type[EngineHost] = EngineHost) -> None:
        self.host: EngineHost = lab.host(short, kind=kind)
        self.socket = self.host.docker_socket
        self.options: list[str] = []
        self.log = self.host.directory / "dockerd.log"
        self._process: subprocess.Popen[str] | None = None

    def __repr__(self) -> str:
        return f"Engine({self.host.short!r})"

    # --- its life -------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start it, and return when it answers."""
        self.begin_start()
        self.wait_ready()

    def begin_start(self) -> None:
        """Start it; ``wait_ready`` must follow."""
        command = [
            "dockerd",
            f"--host=unix://{self.socket}",
            "--pidfile=/run/docker/docker.pid",
            "--exec-opt=native.cgroupdriver=cgroupfs",
            f"--cgroup-parent=/{self.host.name}",
            *_options_for(shutil.which("dockerd")),
            *self.options,
        ]
        with self.log.open("a") as output:
            self._process = self.host.start(*command, output=output, env=self.host.environment())

    def wait_ready(self) -> None:
        """Until it answers and has the image."""
        wait_until(self.answers, _READY, f"the engine of {self.host.short} answers")
        status, _ = self.api("GET", f"/images/{IMAGE}/json")
        if status == 404:
            with image_archive().open("rb") as archive:
                self.docker("import", "-", IMAGE, stdin=archive)

    def wait_network(self, name: str = "tulle") -> None:
        """Until it has the network of tulle's daemon, which waits for that only briefly when it starts."""
        wait_until(lambda: self.api("GET", f"/networks/{name}")[0] == 200, what=f"the network {name}")

    def answers(self) -> bool:
        """Whether it responds; RuntimeError when it has exited by itself."""
        if self._process is not None and self._process.poll() is not None:
            raise RuntimeError(f"the engine of {self.host.short} ended:\n{self.log.read_text()[-4000:]}")
        try:
            return self.api("GET", "/_ping")[0] == 200
        except OSError:
            return False

    def stop(self) -> None:
        """End it in good order: SIGTERM. Containers end with it, unless it has --live-restore."""
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        """End it as a crash would: SIGKILL. Containers go on running; the next start ends them, or, with
        --live-restore, finds them again."""
        self._end(signal.SIGKILL)
        # Where process 1 is slow to wait for orphans, dockerd would take a dead containerd for a live one.
        self.host.private("/run/docker").joinpath("containerd/containerd.pid").unlink(missing_ok=True)

    def freeze(self) -> None:
        """Have it accept connections and answer nothing: SIGSTOP."""
        assert self._process is not None, f"{self} does not run"
        freeze(self._process)

    def thaw(self) -> None:
        """Undo ``freeze``."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None, f"{self} does not run"
        self._process.send_signal(number)

    def _end(self, number: signal.Signals) -> None:
        self._signal(number)
        assert self._process is not None
        self._process.wait(timeout=_READY * SLOWNESS)
        self._process = None

    # --- using it -------------------------------------------------------------------------------------------

    def docker(self, *arguments: object, check: bool = True, text: str | None = None,
               stdin: Any = None, timeout: float = 60) -> subprocess.CompletedProcess[str]:  # fmt: skip
        """Run the real command line on the host. CommandFailed if it fails and ``check``."""
        command = [*self.host._enter(), CLIENT, *map(str, arguments)]
        given: dict[str, Any] = {"stdin": stdin} if text is None else {"input": text}
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=timeout * SLOWNESS,
            env=self.host.environment(),
            check=False,
            **given,
        )
        if check and done.returncode != 0:
            raise CommandFailed(done)
        return done

    def start_docker(self, *arguments: object) -> subprocess.Popen[str]:
        """Start the command line and go on; what it prints can be read from the process."""
        command = [CLIENT, *map(str, arguments)]
        return self.host.start(*command, output=subprocess.PIPE, env=self.host.environment())

    def run(self, name: str, *command: object, options: Sequence[object] = ()) -> str:
        """``docker run --detach``: the id of a container that runs. Without a command it only sleeps.

        It stops without a delay, although its first process ignores SIGTERM.
        """
        words = command or ("sleep", "infinity")
        how = ("--detach", "--name", name, "--stop-signal", "KILL", *options)
        return self.docker("run", *how, IMAGE, *words).stdout.strip()

    def inside(self, container: str, *command: object, check: bool = True) -> str:
        """``docker exec``: what a command in a container printed."""
        return self.docker("exec", container, *command, check=check).stdout.strip()

    def inspect(self, container: str) -> Any:
        """What the engine knows about a container."""
        status, answer = self.api("GET", f"/containers/{container}/json")
        assert status == 200, answer
        return answer

    def pid(self, container: str) -> int:
        """The process of a container, 0 when it does not run."""
        return int(self.inspect(container)["State"]["Pid"])

    def api(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """One request to its API, cheap enough to wait with: status, and JSON or text."""
        connection = http.client.HTTPConnection("localhost", timeout=60)
        with contextlib.closing(connection):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(60)
            connection.sock.connect(str(self.socket))
            sent = None if body is None else json.dumps(body)
            connection.request(method, path, sent, {"Content-Type": "application/json"} if sent else {})
            answer = connection.getresponse()
            said = answer.read().decode()
            return answer.status, json.loads(said) if said[:1] in ("{", "[") else said

    def call_driver(self, call: str, **body: object) -> None:
        """Send tulle's plugin a request, as the engine does."""
        curl = ("curl", "-sS", "--fail-with-body", "--unix-socket", "/run/docker/plugins/tulle.sock")
        self.host.run(*curl, "--data", json.dumps(body), f"http://localhost/{call}")


def groups_of(name: str) -> list[Path]:
    """The control groups of the engine on the host ``name``, one in each hierarchy."""
    root = Path("/sys/fs/cgroup")  # not searched any deeper: groups of others come and go meanwhile
    return [path for path in (root / name, *root.glob(f"*/{name}")) if path.is_dir()]


def remove_engine(name: str) -> None:
    """End everything that an engine on the host ``name`` has started, and remove its control groups."""
    groups = groups_of(name)
    for pid in _with_descendants(run(["ip", "netns", "pids", name], check=False).stdout.split()):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for group in groups:
        _thaw(group)
    for group in groups:
        try:
            wait_until(partial(_remove_groups, group), _GONE, f"{group} is empty")
        except AssertionError as error:
            print(f"left behind: {error}", file=sys.stderr)


def _with_descendants(pids: Sequence[str]) -> list[int]:
    """These processes, and those that they and their children started: containers, seen from their shims."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            parent = int(stat.read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(stat.parent.name))
    found = [int(pid) for pid in pids]
    for pid in found:
        found += [child for child in children.get(pid, ()) if child not in found]
    return found


def _thaw(group: Path) -> None:
    """Let paused containers go on, since a frozen process does not even die."""
    for directory in _groups_within(group):
        with contextlib.suppress(OSError):
            (directory / "freezer.state").write_text("THAWED")


def _remove_groups(group: Path) -> bool:
    for directory in reversed(_groups_within(group)):
        with contextlib.suppress(OSError):
            directory.rmdir()
    return not group.exists()


def _groups_within(group: Path) -> list[Path]:
    """A group and those below it, each after the one that it is in; some may be gone meanwhile."""
    return [Path(directory) for directory, _, _ in os.walk(group)]
