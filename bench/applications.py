"""Redis, PostgreSQL and nginx with their usual benchmark clients: on one host against Docker's bridge, and
Redis between two hosts against Docker's overlay.

Client and server share one CPU, so a ratio compares the work done per CPU time.
"""

import re
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from bench.effort import effort
from bench.interleave import in_turns
from bench.load import Comparison, on_one_cpu, summarize
from bench.paths import pause_firewall_check
from bench.project import DRIVERS, Project
from bench.rivals import docker_version, unpack_applications, use_newest_docker, version_of
from bench.swarm import NETWORKS, DockerContainer, swarm_with_tulle
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

SHORT_ROUNDS, WRK_ROUNDS = effort(31, 2), effort(9, 1)
"""A turn of wrk takes a second, which is its minimum. The other clients take a tenth of that."""
_ONE_CPU = on_one_cpu(real_time=False)
"""PostgreSQL's processes wait for each other in busy loops, which would never end at real-time priority."""
_UNPRIVILEGED = "unshare", "--map-user=1", "--map-group=1"
"""PostgreSQL refuses to run as root. A real other user may be unable to read the checkout."""
_NGINX_TEMPORARY = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"

Client = Callable[[], float]
"""Runs one turn, and returns its requests per second."""


def run() -> dict[str, Comparison]:
    """By rival and application."""
    use_newest_docker()
    unpack_applications()
    return {"bridge": _on_one_host(), "overlay": _between_hosts()}


def rivals() -> dict[str, str]:
    programs = {"Redis": "redis-benchmark", "PostgreSQL": "postgres"}
    return docker_version() | {name: version_of(program, "--version") for name, program in programs.items()}


def _on_one_host() -> Comparison:
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        projects = [Project(lab, driver) for driver in DRIVERS]
        ends = [(project.web, project.db) for project in projects]
        for project in projects:
            _start_nginx(project.db)
        pause_firewall_check([projects[0].host])
        return {
            "redis": _compare([_redis(*pair) for pair in ends], SHORT_ROUNDS),
            "postgresql": _compare([_postgresql(*pair) for pair in ends], SHORT_ROUNDS),
            "nginx": _compare([_wrk(*pair, "keep-alive") for pair in ends], WRK_ROUNDS),
            "nginx_connections": _compare([_wrk(*pair, "close") for pair in ends], WRK_ROUNDS),
        }


def _between_hosts() -> Comparison:
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        engines = swarm_with_tulle(lab, 2)
        clients = [
            _redis(*(DockerContainer(engine, f"{system}-{engine.host.short}", network) for engine in engines))
            for system, network in NETWORKS.items()
        ]
        wait_until(lambda: "fast-path=on" in engines[0].host.view("connections"), 60, "the fast path")
        return {"redis": _compare(clients, SHORT_ROUNDS)}


def _compare(clients: Sequence[Client], rounds: int) -> dict[str, float]:
    """``clients``: on tulle, and on the rival's network."""
    ours, theirs = clients
    rates = in_turns({"tulle": ours, "rival": theirs}, rounds)
    return summarize(rates["tulle"], rates["rival"])


def _redis(client: DockerContainer, server: DockerContainer) -> Client:
    server.start(*_ONE_CPU, "redis-server", "--save", "", "--protected-mode", "no")
    _wait_for(client, "redis-cli", "-h", server.address, "ping")
    command = "redis-benchmark", "-h", server.address, "-t", "get", "-c", "4", "-n", "5000", "--csv"
    return partial(_rate, client, command, r'"GET","([\d.]+)')


def _postgresql(client: DockerContainer, server: DockerContainer) -> Client:
    data = _directory_of(server)
    server.run(*_UNPRIVILEGED, "initdb", "--no-sync", "--no-locale", "-A", "trust", "-U", "bench", data)
    (data / "pg_hba.conf").write_text("host all all all trust\n")
    settings = "-h", "*", "-k", "", "-c", "jit=off", "-c", "fsync=off"
    postgres = server.start(*_ONE_CPU, *_UNPRIVILEGED, "postgres", "-D", data, *settings)
    server.engine.host.lab.at_end(partial(_stop_postgresql, postgres))
    pgbench = "pgbench", "-h", server.address, "-U", "bench"
    _wait_for(client, *pgbench, "--initialize", "postgres")
    command = *pgbench, "--no-vacuum", "--select-only", "-c", "4", "-t", "250", "postgres"
    return partial(_rate, client, command, r"tps = ([\d.]+)")


def _stop_postgresql(postgres: subprocess.Popen[str]) -> None:
    """The lab would kill it, which leaves its shared memory behind."""
    postgres.send_signal(signal.SIGQUIT)
    postgres.wait()


def _start_nginx(server: DockerContainer) -> None:
    directory = _directory_of(server)
    temporary = "".join(f"{kind}_temp_path {directory}; " for kind in _NGINX_TEMPORARY)
    (directory / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {directory}/pid; events {{}}"
        f" http {{ access_log off; {temporary} server {{ listen 80; return 200 hello; }} }}"
    )
    server.start(*_ONE_CPU, "nginx", "-e", "stderr", "-c", directory / "nginx.conf")


def _wrk(client: DockerContainer, server: DockerContainer, connection: str) -> Client:
    url = f"http://{server.address}/"
    _wait_for(client, "curl", "--noproxy", "*", "--fail", url)
    command = "wrk", "-t1", "-c4", "-d1", "-H", f"Connection: {connection}", url
    return partial(_rate, client, command, r"Requests/sec: +([\d.]+)")


def _directory_of(server: DockerContainer) -> Path:
    return Path(tempfile.mkdtemp(dir=server.engine.host.directory))


def _wait_for(client: DockerContainer, *command: str) -> None:
    wait_until(lambda: client.run(*command, check=False).returncode == 0, 60, f"{command[0]} succeeds")


def _rate(client: DockerContainer, command: Sequence[str], pattern: str) -> float:
    printed = client.run(*_ONE_CPU, *command).stdout
    found = re.search(pattern, printed)
    if found is None or "errors" in printed:
        raise RuntimeError(f"{command[0]} printed errors or no rate: {printed}")
    return float(found[1])
