"""DNS in a Docker container: on a tulle network, and on a bridge. The two take turns.

Latency is for one query at a time, each from a new socket; the rate is for 50 at a time. The burst goes to a
server that needs a second for each answer. ``cpu`` is the daemon's and dockerd's CPU time per query.

For the latency, the client and both servers share one CPU. Otherwise it depends on where the scheduler wakes
each server, and a placement lasts for seconds: the ratio then varies from 0.8 to 1.5.
"""

import os
import re
import socket
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import dns.message

from bench.effort import effort
from bench.interleave import median_ratio
from bench.paths import pause_firewall_check
from bench.rivals import docker_version, use_newest_docker
from lab import Lab, Mode, wait_until
from lab.engines import Engine
from lab.lookups import EXTERNAL_NAME, add_name_server, use_name_server
from lab.namespace import Namespace
from tulle.host.dns.udp import enlarge_buffer

ROUNDS, LOOKUPS, BURST = effort(15, 1), 200, 600
NAMES = {"a container's name": "near", "an external name": EXTERNAL_NAME}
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
        router, engine = add_name_server(lab), Engine(lab)
        router.ip(f"address add {_SLOW_SERVER}/24 dev eth0")
        router.start(sys.executable, "-c", _ANSWER_LATE)
        use_name_server(engine.host)
        engine.start()
        engine.host.launch()
        engine.wait_network()
        engine.docker("network", "create", "plain")
        clients, bursting = [], []
        for network in ("tulle", "plain"):
            engine.run(f"client-{network}", options=["--network", network, "--network-alias", "near"])
            engine.run(f"burst-{network}", options=["--network", network, "--dns", _SLOW_SERVER])
            clients.append(_Container(str(engine.pid(f"client-{network}"))))
            bursting.append(_Container(str(engine.pid(f"burst-{network}"))))
        wait_until(lambda: engine.host.knows("near"), what="the container's name")
        pause_firewall_check([engine.host])
        assert engine.host.process is not None
        servers = (
            engine.host.process.pid,
            int((engine.host.private("/run/docker") / "docker.pid").read_text()),
        )
        rows = [row for case in NAMES for row in _compare(case, clients, servers, lab.directory / "queries")]
        return {
            "rows": rows,
            "burst": BURST,
            "lost in a burst": [client.inside(_lost_in_burst) for client in bursting],
        }


def table(result: dict[str, Any]) -> str:
    """The result for people."""
    lines = [f"{'in a Docker container':<42}{'tulle':>11}{'bridge':>11}{'ratio':>11}"]
    for row in result["rows"]:
        title = f"{row['case']}, {row['measure']}"
        lines.append(f"{title:<42}{row['tulle']:>11}{row['bridge']:>11}{row['ratio']:>11.2f}")
    ours, theirs = result["lost in a burst"]
    return "\n".join([*lines, f"{f'lost in a burst of {BURST}':<42}{ours:>11}{theirs:>11}"])


def _compare(
    case: str, clients: list[_Container], servers: tuple[int, int], queries: Path
) -> Iterator[dict[str, Any]]:
    queries.write_text(f"{NAMES[case]} A\n")
    with _on_one_cpu([*servers, os.getpid()]):
        latencies = [_latencies(clients, NAMES[case]) for _ in range(ROUNDS)]
    loads = []
    for number in range(ROUNDS):
        order = -1 if number % 2 else 1
        loads.append([_load(client, queries, servers) for client in clients[::order]][::order])
    measures = {
        "queries/s": [(ours.rate, theirs.rate) for ours, theirs in loads],
        "latency, us": latencies,
        "cpu, us": [(ours.cpu_us, theirs.cpu_us) for ours, theirs in loads],
    }
    for measure, pairs in measures.items():
        ours, theirs = zip(*pairs, strict=True)
        tulle, bridge = round(statistics.median(ours)), round(statistics.median(theirs))
        ratio = median_ratio(ours, theirs)
        yield {"case": case, "measure": measure, "tulle": tulle, "bridge": bridge, "ratio": ratio}


def _load(client: _Container, queries: Path, servers: tuple[int, int]) -> _Load:
    before = sum(map(cpu_time, servers))
    report = client.run("dnsperf", "-s", _DOCKER[0], "-d", queries, "-l", "1", "-q", "50", "-t", "1").stdout
    used = sum(map(cpu_time, servers)) - before
    if not re.search(r"NOERROR \d+ \(100", report):
        raise RuntimeError(f"some answers were errors:\n{report}")
    return _Load(figure(report, "Queries per second"), used / figure(report, "Queries completed") * 1e6)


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


def _latencies(clients: Sequence[_Container], name: str) -> list[float]:
    """Each client's median in microseconds. They take turns with every query."""
    query = dns.message.make_query(name, "A").to_wire()
    with ExitStack() as opened:

        def new_sockets() -> list[socket.socket]:
            return [opened.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(LOOKUPS)]

        turns = zip(*(client.inside(new_sockets) for client in clients), strict=True)
        seconds = [[_latency(each, query) for each in turn] for turn in turns]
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
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    print(table(run()))
