"""Hosts with daemons, and users who start and stop containers whatever happens."""

import itertools
import random
import subprocess
import time
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from lab import Container, Host, Lab
from lab.namespace import CommandFailed
from lab.partial_mesh import PartialMeshHost, idle_peers, scattered_peer_ids
from lab.wait import wait_until

SITE = (2, 3, 4)
"""The indexes of the hosts that share an uplink. Their addresses do not reveal that."""
METRICS = 6799
NETWORKS = ("", "shop", "blog")
"""The shared network, and two isolated ones."""
DATAGRAMS, SERVICE = 7007, 8080
"""The port that all containers leave open to each other, and the one that rules protect."""
FRONT, BACK = "front", "back"
RULES = {FRONT: f"0.0.0.0/0:{DATAGRAMS},outside:{SERVICE}", BACK: f"0.0.0.0/0:{DATAGRAMS},{FRONT}:{SERVICE}"}
"""By the role of a container."""
TIMEOUT = 5.0
"""Seconds that a user of an idle machine waits for a command while there are faults."""

FAULTY = """
import sqlite3, time

def setting(name):
    try:
        return float(open("{directory}/" + name).read() or 0)
    except (OSError, ValueError):
        return 0.0

class Connection(sqlite3.Connection):
    def execute(self, sql, *arguments):
        if sql == "COMMIT":
            time.sleep(setting("seconds-per-write"))
        return super().execute(sql, *arguments)

connect = sqlite3.connect
sqlite3.connect = lambda *words, **options: connect(*words, **options, factory=Connection)
clock = time.time
time.time = lambda: clock() + setting("clock-offset")
"""
"""Loaded by each daemon: a disk that takes its time, and a clock that jumps, when a file says so."""


@dataclass
class Box:
    """A container that runs, and the address that a user was told. ``name`` and any ``role`` are in DNS."""

    host: Host
    container: Container
    address: IPv4Address
    name: str
    network: str
    role: str
    is_permanent: bool = False

    @property
    def full_name(self) -> str:
        """The name by which every host knows it."""
        return ".".join(filter(None, [self.name, self.network, "tulle.internal"]))


class FaultyHost(Host):
    """A host whose disk and clock can be spoilt."""

    def environment(self) -> dict[str, str]:
        inherited = super().environment()
        places = [str(self.directory), *filter(None, [inherited.get("PYTHONPATH")])]
        return inherited | {"PYTHONPATH": ":".join(places)}

    def spoil(self, what: str, value: float) -> None:
        """Set ``seconds-per-write`` or ``clock-offset``."""
        (self.directory / what).write_text(str(value))


class FaultyPartialMeshHost(FaultyHost, PartialMeshHost):
    pass


@dataclass
class Cluster:
    """``boxes`` is what users were told; nothing in it comes from asking a daemon."""

    lab: Lab
    rng: random.Random
    size: int
    password: str
    is_partial_mesh: bool
    hosts: list[FaultyHost] = field(default_factory=list)
    boxes: list[Box] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    _numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    @property
    def site(self) -> list[FaultyHost]:
        return [self.hosts[index] for index in SITE]

    def start(self) -> None:
        """Launch all daemons, and give each host two containers."""
        kind = FaultyPartialMeshHost if self.is_partial_mesh else FaultyHost
        self.hosts = [self.lab.host(kind=kind) for _ in range(self.size)]
        secret = ["--password", self.password] if self.password else []
        for host, peer_id in zip(self.hosts, scattered_peer_ids(self.size, SITE), strict=True):
            (host.directory / "sitecustomize.py").write_text(FAULTY.format(directory=host.directory))
            first = [self.hosts[0]] if host is not self.hosts[0] else []
            host.begin_launch("--metrics-addr", f"0.0.0.0:{METRICS}", "--name", peer_id, *secret, *first)
        for host in self.hosts:
            host.wait_ready()
        self.wait_connected()
        for network in filter(None, NETWORKS):
            self.hosts[0].tulle("network", "create", network)
        wait_until(
            lambda: all(len(host.json("network", "ls")["networks"]) == 2 for host in self.hosts),
            what="all hosts know the isolated networks",
        )
        for host in self.hosts * 2:
            self.add(host, patience=60)

    def use(self, host: FaultyHost | None = None) -> None:
        """One thing that a user does. That a command fails is allowed while there are faults."""
        host = host or self.rng.choice(self.hosts)
        mine = [box for box in self.boxes if box.host is host and not box.is_permanent]
        if host.process is None:
            time.sleep(0.1)
            return
        try:
            if len(mine) < 2 or (len(mine) < 5 and self.rng.random() < 0.5):
                self.add(host)
            elif self.rng.random() < 0.5:
                self.detach(self.rng.choice(mine))
            else:
                self.end(self.rng.choice(mine))
        except CommandFailed, subprocess.TimeoutExpired:
            return

    def add(self, host: FaultyHost, patience: float = TIMEOUT) -> None:
        """A new container. If the command fails, the container must have nothing, and ends."""
        name = f"box{next(self._numbers)}"
        container = host.container(name)
        network, role = self.rng.choice(NETWORKS), self.rng.choice(["", *RULES])
        attach = ["container", "attach", container.reference, *(["--network", network] if network else [])]
        try:
            words = host.tulle(*attach, "--hostname", name, timeout=patience).split()
            if role:
                host.tulle(*attach, "--hostname", role, "--allow", RULES[role], timeout=patience)
            container.ip("route add default via 169.254.53.53 dev tulle0 onlink")
        except BaseException:
            container.delete()
            raise
        self.boxes.append(Box(host, container, IPv4Address(words[0].partition("/")[0]), name, network, role))

    def add_plain(self, host: FaultyHost) -> Box:
        """A container on the shared network, without rules, that ``use`` does not stop."""
        name = f"box{next(self._numbers)}"
        container = host.container(name)
        address = host.attach(container, "--hostname", name).ip
        container.ip("route add default via 169.254.53.53 dev tulle0 onlink")
        self.boxes.append(Box(host, container, address, name, "", "", is_permanent=True))
        return self.boxes[-1]

    def detach(self, box: Box) -> None:
        """Take a container off; it goes on running. If the command fails it may have its address or not."""
        self.boxes.remove(box)
        self.removed.append(box.full_name)
        options = ["--network", box.network] if box.network else []
        try:
            box.host.tulle("container", "detach", *options, box.container.reference, timeout=TIMEOUT)
        finally:
            box.container.delete()

    def end(self, box: Box) -> None:
        """A container ends without a word to anybody."""
        self.boxes.remove(box)
        self.removed.append(box.full_name)
        box.container.delete()

    def wait_connected(self, timeout: float = 40) -> None:
        """Until each host has a working link to every host for which it needs one."""
        for host in self.hosts:
            wait_until(lambda host=host: self._has_its_links(host), timeout, f"the links of {host.short}")

    def _has_its_links(self, host: Host) -> bool:
        idle = idle_peers(host)
        return self.lab.sees_all(host, [other for other in self.hosts if other.short not in idle])

    def wait_for_daemons(self) -> None:
        """Every daemon answers, and is the one that was launched."""
        for host in self.hosts:
            host.wait_ready()
