"""What can go wrong: each fault begins on hosts of its choice, and ends without a trace."""

import contextlib
import os
import random
import resource
import shutil
import socket
import subprocess
from typing import Protocol

from stress.faults.cluster import METRICS, Cluster, FaultyHost


class Fault(Protocol):
    """``str`` says what it does and to whom."""

    def begin(self) -> None: ...
    def end(self) -> None: ...


class _OnOne:
    """A fault of one host."""

    what = ""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster, self.rng = cluster, rng
        self.host: FaultyHost = rng.choice(cluster.hosts)

    def __str__(self) -> str:
        return f"{self.host.short} {self.what}"

    def end(self) -> None:
        return


class Partition:
    """The switch drops everything between two groups of hosts."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._lab = cluster.lab
        hosts = rng.sample(cluster.hosts, len(cluster.hosts))
        cut = rng.randint(1, len(hosts) - 1)
        self._sides = hosts[:cut], hosts[cut:]
        self.cut_off = hosts[:cut]

    def __str__(self) -> str:
        return " | ".join(" ".join(host.short for host in side) for side in self._sides)

    def begin(self) -> None:
        self._lab.partition(*self._sides)

    def end(self) -> None:
        self._lab.heal()


class Killed(_OnOne):
    """A daemon dies as in a power cut, and comes back."""

    what = "is killed"

    def begin(self) -> None:
        if self.host.process is not None:
            self.host.kill()

    def end(self) -> None:
        if self.host.process is None:
            self.host.relaunch()


class Frozen(_OnOne):
    """A daemon stands still."""

    what = "stands still"

    def begin(self) -> None:
        if self.host.process is not None:
            self.host.freeze()

    def end(self) -> None:
        if self.host.process is not None:
            self.host.thaw()


class FewFiles(_OnOne):
    """A daemon may open no more files than it has open, or a few."""

    what = "has few file descriptors"
    leaves_gaps = True
    """Whether the unused numbers below its highest descriptor stay available, which can be many."""

    def begin(self) -> None:
        if self.host.process is None:
            return
        pid = self.host.process.pid
        self._pid, self._before = pid, resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = list(map(int, os.listdir(f"/proc/{pid}/fd")))
        limit = (max(used) + 1 if self.leaves_gaps else len(used)) + self.rng.randint(0, 5)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (limit, self._before[1]))

    def end(self) -> None:
        process = self.host.process
        if process is not None and process.pid == getattr(self, "_pid", None) and process.poll() is None:
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, self._before)


class SlowDisk(_OnOne):
    """Every write to the state takes half a second or longer."""

    what = "has a slow disk"

    def begin(self) -> None:
        self.host.spoil("seconds-per-write", self.rng.uniform(0.5, 2))

    def end(self) -> None:
        self.host.spoil("seconds-per-write", 0)


class JumpingClock(_OnOne):
    """The wall clock is hours or days off, and jumps back."""

    what = "has another date"

    def begin(self) -> None:
        self.host.spoil("clock-offset", self.rng.choice([-86_400.0, 3600.0, 7 * 86_400.0]))

    def end(self) -> None:
        self.host.spoil("clock-offset", 0)


class IdleClients(_OnOne):
    """Many connect to every port, say nothing or nonsense, and stay."""

    what = "has hundreds of idle clients"

    def begin(self) -> None:
        self._clients: list[socket.socket] = []
        self.host.inside(self._connect)

    def _connect(self) -> None:
        for port in (METRICS, 6783):
            for _ in range(self.rng.randint(50, 400)):
                client = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
                self._clients.append(client)
                client.connect_ex(("127.0.0.1", port))
            for client in self._clients[::5]:
                with contextlib.suppress(OSError):
                    client.send(b"GET /metrics HT")

    def end(self) -> None:
        for client in self._clients:
            client.close()


class LostState(_OnOne):
    """Somebody deletes the state directory."""

    what = "loses its state directory"

    def begin(self) -> None:
        shutil.rmtree(self.host.state, ignore_errors=True)


class Garbage(_OnOne):
    """Another host of the lab sends datagrams of no path to the mesh port, as fast as it can."""

    what = "is sent garbage"
    _program = (
        "import os, socket, sys\n"
        "s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.connect((sys.argv[1], 6783))\n"
        "while True:\n"
        "    for _ in range(100):\n"
        "        try: s.send(os.urandom(64))\n"
        "        except OSError: pass\n"
    )

    def begin(self) -> None:
        sender = self.rng.choice([host for host in self.cluster.hosts if host is not self.host])
        self._sender: subprocess.Popen[str] = sender.start(
            "python3", "-c", self._program, str(self.host.address)
        )

    def end(self) -> None:
        self._sender.kill()
        self._sender.wait()


FAULTS = [
    Partition,
    Killed,
    Frozen,
    FewFiles,
    SlowDisk,
    JumpingClock,
    IdleClients,
    LostState,
    Garbage,
]
SEPARATING = (Partition, Killed, Frozen, FewFiles, Garbage)
"""The faults during which a host may be unreachable for others."""
