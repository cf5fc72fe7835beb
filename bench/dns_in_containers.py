"""DNS in a Docker container: on a tulle network, and on a bridge. The two take turns.

Latency is for one query at a time, each from a new socket; the rate is for 50 at a time. The burst goes to a
server that needs a second for each answer. ``cpu`` is the CPU time per query of the client and both servers,
because the kernel answers on the client's time. glibc and musl are timed in ``getaddrinfo``.

The kernel's answers take the client's time, so one client thread limits tulle to one CPU, while Docker's
resolver also gets a second. That applies to one name. For many names, the client has a thread for each CPU.

For the latency, the client and both servers share one CPU. Otherwise it depends on where the scheduler wakes
each server, and a placement lasts for seconds: the ratio then varies from 0.8 to 1.5.
"""

import os
import re
import resource
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

import dns.message

from bench.effort import effort
from bench.interleave import median_ratio
from bench.paths import pause_firewall_check
from bench.requirements import BESIDE_STARTS, CPU, LATENCY, MANY_NAMES, RATE
from bench.rivals import docker_version, use_newest_docker
from lab import Lab, Mode, wait_until
from lab.engines import IMAGE, Engine
from lab.lookups import EXTERNAL_NAME, add_name_server, use_name_server
from lab.namespace import Namespace
from tulle.host.dns.udp import enlarge_buffer

ROUNDS, LOOKUPS, BURST = effort(15, 1), 200, 600
RESTART_TIMEOUT = 0.5
"""Seconds. Less than the daemon needs to restart, so a query that waits for it is lost."""
_MANY = [f"service-{number}" for number in range(200)]
NAMES = {"a container's name": ["near"], MANY_NAMES: _MANY, "an external name": [EXTERNAL_NAME]}
_COMPILERS = {"glibc": "gcc", "musl": "musl-gcc"}
_DOCKER = "127.0.0.11", 53
_PAUSE = 0.0005
"""Seconds before each query, in which the previous server finishes its work."""
_SLOW_SERVER = "10.99.0.54"
_ANSWER_LATE = f"""
import asyncio, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
server.bind(("{_SLOW_SERVER}", 53))
def receive():
    query, client = server.recvfrom(512)
    loop.call_later(1, server.sendto, query[:2] + bytes([0x81, 0x80]) + query[4:], client)
loop = asyncio.new_event_loop()
loop.add_reader(server, receive)
loop.run_forever()
"""
rivals = docker_version


class _Container(Namespace):
    """The network namespace of the process with this ID."""

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self.name}/ns/net")


class _Load(NamedTuple):
    rate: float
    cpu_us: float


def run() -> dict[str, Any]:
    """Medians for tulle and for the bridge; ``ratio`` is the median of the ratios of the turns."""
    use_newest_docker()
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        engine, executables = _start_engine(lab), _build_resolvers(lab.directory / "resolvers")
        aliases = [f"--network-alias={name}" for name in ("near", *_MANY)]
        clients, bursting = [], []
        for network in ("tulle", "plain"):
            options = ["--network", network, *aliases, "--volume", f"{executables}:/resolvers"]
            engine.run(f"client-{network}", options=options)
            engine.run(f"burst-{network}", options=["--network", network, "--dns", _SLOW_SERVER])
            clients.append(_Container(str(engine.pid(f"client-{network}"))))
            bursting.append(_Container(str(engine.pid(f"burst-{network}"))))
        wait_until(lambda: all(map(engine.host.knows, ("near", _MANY[-1]))), what="the container's names")
        pause_firewall_check([engine.host])
        assert engine.host.process is not None
        dockerd = int((engine.host.private("/run/docker") / "docker.pid").read_text())
        servers, queries = (engine.host.process.pid, dockerd), lab.directory / "queries"
        rows = [row for case in NAMES for row in _compare(case, clients, servers, queries)]
        rows += [row for library in _COMPILERS for row in _compare_library(library, clients, servers)]
        lost_in_burst = [client.inside(_lost_in_burst) for client in bursting]
        with _starting_containers(engine):
            loads = _loads(NAMES[MANY_NAMES], clients, servers, queries)
            rows.append(_row(BESIDE_STARTS, RATE, [(ours.rate, theirs.rate) for ours, theirs in loads]))
            restart = _lookups_during_restart(engine, clients[0])
        return {"rows": rows, "burst": BURST, "lost in a burst": lost_in_burst, "restart": restart}


def table(result: dict[str, Any]) -> str:
    """The result for people."""
    lines = [f"{'in a Docker container':<42}{'tulle':>11}{'bridge':>11}{'ratio':>11}"]
    for row in result["rows"]:
        title = f"{row['case']}, {row['measure']}"
        lines.append(f"{title:<42}{row['tulle']:>11}{row['bridge']:>11}{row['ratio']:>11.2f}")
    ours, theirs = result["lost in a burst"]
    lines.append(f"{f'lost in a burst of {BURST}':<42}{ours:>11}{theirs:>11}")
    return "\n".join([*lines, "lost in a restart: {lost} of {sent}".format_map(result["restart"])])


def _start_engine(lab: Lab) -> Engine:
    router, engine = add_name_server(lab), Engine(lab)
    router.ip(f"address add {_SLOW_SERVER}/24 dev eth0")
    router.start(sys.executable, "-c", _ANSWER_LATE)
    use_name_server(engine.host)
    engine.start()
    engine.host.launch()
    engine.wait_network()
    engine.docker("network", "create", "plain")
    engine.docker("network", "create", "--driver", "tulle", "other")
    return engine


def _build_resolvers(directory: Path) -> Path:
    """``resolve.c`` as a static executable for each C library."""
    directory.mkdir()
    for library, compiler in _COMPILERS.items():
        command = compiler, "-static", "-O2", "-o", directory / library, Path(__file__).with_name("resolve.c")
        subprocess.run(command, check=True, capture_output=True)
    return directory


def _row(case: str, measure: str, pairs: Sequence[Sequence[float]]) -> dict[str, Any]:
    ours, theirs = zip(*pairs, strict=True)
    tulle, bridge = round(statistics.median(ours)), round(statistics.median(theirs))
    ratio = median_ratio(ours, theirs)
    return {"case": case, "measure": measure, "tulle": tulle, "bridge": bridge, "ratio": ratio}


def _turns[Result](
    clients: Sequence[_Container], measure: Callable[[_Container], Result]
) -> list[list[Result]]:
    """For each round, the result of each client. They go first alternately."""
    orders = (-1 if number % 2 else 1 for number in range(ROUNDS))
    return [[measure(client) for client in clients[::order]][::order] for order in orders]


def _compare(
    case: str, clients: list[_Container], servers: tuple[int, int], queries: Path
) -> Iterator[dict[str, Any]]:
    loads = _loads(NAMES[case], clients, servers, queries)
    with _on_one_cpu([*servers, os.getpid()]):
        latencies = [_latencies(clients, NAMES[case]) for _ in range(ROUNDS)]
    yield _row(case, RATE, [(ours.rate, theirs.rate) for ours, theirs in loads])
    yield _row(case, LATENCY, latencies)
    yield _row(case, CPU, [(ours.cpu_us, theirs.cpu_us) for ours, theirs in loads])


def _compare_library(
    library: str, clients: list[_Container], servers: tuple[int, int]
) -> Iterator[dict[str, Any]]:
    def look_up(client: _Container) -> tuple[float, float]:
        """The latency, and the CPU time of the client and the servers."""
        before = sum(map(cpu_time, servers))
        command = "nsenter", "-t", client.name, "-n", "-m", f"/resolvers/{library}", str(LOOKUPS), "near"
        latency, cpu = map(float, subprocess.check_output(command).split())
        return latency, cpu + (sum(map(cpu_time, servers)) - before) / LOOKUPS * 1e6

    with _on_one_cpu([*servers, os.getpid()]):
        turns = _turns(clients, look_up)
    for index, measure in enumerate((LATENCY, CPU)):
        yield _row(library, measure, [(ours[index], theirs[index]) for ours, theirs in turns])


def _loads(
    names: Sequence[str], clients: list[_Container], servers: tuple[int, int], queries: Path
) -> list[list[_Load]]:
    def used() -> float:
        return sum(map(cpu_time, servers)) + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def load(client: _Container) -> _Load:
        before = used()
        options = "-l", "1", "-q", "50", "-t", "1", "-T", threads, "-c", threads
        report = client.run("dnsperf", "-s", _DOCKER[0], "-d", queries, *options).stdout
        cpu_us = (used() - before) / figure(report, "Queries completed") * 1e6
        if not re.search(r"NOERROR \d+ \(100", report):
            raise RuntimeError(f"some answers were errors:\n{report}")
        return _Load(figure(report, "Queries per second"), cpu_us)

    threads = str(min(len(names), len(os.sched_getaffinity(0))))
    queries.write_text("".join(f"{name} A\n" for name in names))
    return _turns(clients, load)


@contextmanager
def _starting_containers(engine: Engine) -> Iterator[None]:
    """Start a container every second on another network. It has one of the names that the clients resolve."""
    done, options = threading.Event(), ("--network", "other", "--network-alias", _MANY[0])

    def start_all() -> int:
        started, due = 0, time.monotonic()
        while not done.wait(due - time.monotonic()):
            due = time.monotonic() + 1
            # It fails while the daemon restarts.
            result = engine.docker("run", "-d", "--rm", *options, IMAGE, "sleep", "2", check=False)
            started += not result.returncode
        return started

    with ThreadPoolExecutor(1) as thread:
        count = thread.submit(start_all)
        try:
            yield
        finally:
            done.set()
        if not count.result():
            raise RuntimeError("no container has started")


def _lookups_during_restart(engine: Engine, client: _Container) -> dict[str, int]:
    """Each query is for a name that the client has resolved before. It is lost without an answer in time."""

    def restart() -> None:
        engine.host.stop()
        engine.host.relaunch()

    sent = lost = 0
    with ThreadPoolExecutor(1) as thread:
        restarted = thread.submit(restart)
        while not restarted.done():
            query = dns.message.make_query(_MANY[sent % len(_MANY)], "A")
            sent += 1
            with client.socket() as end:
                end.settimeout(RESTART_TIMEOUT)
                end.sendto(query.to_wire(), _DOCKER)
                try:
                    lost += not dns.message.from_wire(end.recv(512)).answer
                except TimeoutError:
                    lost += 1
            time.sleep(0.01)
        restarted.result()
    return {"sent": sent, "lost": lost}


@contextmanager
def _on_one_cpu(pids: Sequence[int]) -> Iterator[None]:
    """Let all threads of these processes run on the same CPU."""

    def allow(cpus: set[int]) -> None:
        for thread in (thread for pid in pids for thread in os.listdir(f"/proc/{pid}/task")):
            with suppress(ProcessLookupError):  # it has just ended
                os.sched_setaffinity(int(thread), cpus)

    usual = os.sched_getaffinity(0)
    allow({max(usual)})
    try:
        yield
    finally:
        allow(usual)


def _latencies(clients: Sequence[_Container], names: Sequence[str]) -> list[float]:
    """Each client's median in microseconds. They take turns with every query."""
    queries = cycle([dns.message.make_query(name, "A").to_wire() for name in names])
    with ExitStack() as opened:

        def new_sockets() -> list[socket.socket]:
            return [opened.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(LOOKUPS)]

        turns = zip(*(client.inside(new_sockets) for client in clients), strict=True)
        seconds = [
            [_latency(each, query) for each in turn] for turn, query in zip(turns, queries, strict=False)
        ]
    return [statistics.median(of_client) * 1e6 for of_client in zip(*seconds, strict=True)]


def _latency(client: socket.socket, query: bytes) -> float:
    client.settimeout(10)
    time.sleep(_PAUSE)
    began = time.perf_counter()
    client.sendto(query, _DOCKER)
    client.recv(512)
    return time.perf_counter() - began


def _lost_in_burst() -> int:
    """The queries that get an error or no reply."""
    queries = [dns.message.make_query(f"n{number}.example.org", "A").to_wire() for number in range(BURST)]
    answered = 0
    with socket.socket(type=socket.SOCK_DGRAM) as client, suppress(TimeoutError):
        enlarge_buffer(client)
        client.settimeout(6)
        for query in queries:
            client.sendto(query, _DOCKER)
            time.sleep(0.0002)
        for _ in queries:
            answered += client.recv(512)[3] & 15 == 0
    return BURST - answered


def figure(report: str, title: str) -> float:
    """A number in the report of dnsperf."""
    found = re.search(rf"{title}:\s+([0-9.]+)", report)
    if found is None:
        raise RuntimeError(f"dnsperf did not say {title!r}:\n{report}")
    return float(found[1])


def cpu_time(pid: int) -> float:
    """Seconds of CPU time that a process has used so far."""
    return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid(3) returns; /proc counts only ticks


if __name__ == "__main__":
    print(table(run()))
