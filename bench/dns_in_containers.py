"""DNS in a Docker container: on a tulle network, and on a bridge. The two take turns.

Latency is for one query at a time, each from a new socket; the rate is for 50 at a time. The burst goes to a
server that needs a second for each answer. ``cpu`` is the daemon's and dockerd's CPU time per query.
"""

import os
import re
import socket
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import dns.message

from bench.effort import effort
from bench.rivals import docker_version, use_newest_docker
from lab import Lab, Mode, wait_until
from lab.engines import Engine
from lab.lookups import EXTERNAL_NAME, add_name_server, use_name_server
from lab.namespace import Namespace
from tulle.host.dns.udp import enlarge_buffer

ROUNDS, LOOKUPS, BURST = effort(7, 1), 300, 600
NAMES = {"a container's name": "near", "an external name": EXTERNAL_NAME}
_DOCKER = "127.0.0.11", 53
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


def run() -> dict[str, Any]:
    """Medians for tulle and for the bridge; ``ratio`` is the median of the ratios of the turns."""
    use_newest_docker()
    with Lab(mode=Mode.BARE) as lab:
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
    turns = [[_measure(client, NAMES[case], queries, servers) for client in clients] for _ in range(ROUNDS)]
    for measure in turns[0][0]:
        pairs = [(ours[measure], theirs[measure]) for ours, theirs in turns]
        tulle, bridge = (round(statistics.median(figures)) for figures in zip(*pairs, strict=True))
        ratio = round(statistics.median(ours / theirs for ours, theirs in pairs), 3)
        yield {"case": case, "measure": measure, "tulle": tulle, "bridge": bridge, "ratio": ratio}


def _measure(client: _Container, name: str, queries: Path, servers: tuple[int, int]) -> dict[str, float]:
    latency = client.inside(lambda: statistics.median(_latency(name) for _ in range(LOOKUPS)))
    before = sum(map(cpu_time, servers))
    report = client.run("dnsperf", "-s", _DOCKER[0], "-d", queries, "-l", "1", "-q", "50", "-t", "1").stdout
    used = sum(map(cpu_time, servers)) - before
    if not re.search(r"NOERROR \d+ \(100", report):
        raise RuntimeError(f"some answers were errors:\n{report}")
    return {
        "queries/s": figure(report, "Queries per second"),
        "latency, us": latency * 1e6,
        "cpu, us": used / figure(report, "Queries completed") * 1e6,
    }


def _latency(name: str) -> float:
    query = dns.message.make_query(name, "A").to_wire()
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(10)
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
