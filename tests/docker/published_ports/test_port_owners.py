"""A published port stays with its Compose project, until a command hands it over."""

import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from lab import Host, Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.advice import followed
from testlib.problem_codes import provoked
from tulle.problems import Code

READY_FILE = ["--health-cmd=test -e /ready", "--health-interval=200ms"]


def try_start(engine: Engine, project: str, port: int, *options: str) -> subprocess.CompletedProcess[str]:
    """Start the project's ``web``, which replies to each line with the name of the project."""
    compose = f"com.docker.compose.project={project}", "com.docker.compose.service=web"
    labels = [f"--label={label}" for label in (*compose, f"tulle.publish={port}:80")]
    server = "nc", "-ll", "-p", "80", "-e", "sh", "-c", f"while read line; do echo {project}; done"
    name = f"--name={project}-web-1"
    return engine.docker("run", "-d", name, "--network=tulle", *labels, *options, IMAGE, *server, check=False)


def start(engine: Engine, project: str, port: int, *options: str) -> None:
    started = try_start(engine, project, port, *options)
    assert started.returncode == 0, started.stderr


def connect(host: Host, port: int) -> socket.socket:
    return host.inside(lambda: socket.create_connection((str(host.address), port), timeout=10))


def reply(connection: socket.socket) -> str:
    connection.sendall(b"hello\n")
    return connection.recv(100).decode().strip()


def responder(host: Host, port: int) -> str:
    """The project that replies at a host's port; "" if none does."""
    try:
        with connect(host, port) as connection:
            return reply(connection)
    except OSError:
        return ""


def wait_served(engines: list[Engine], port: int, project: str) -> None:
    for engine in engines:
        wait_until(lambda host=engine.host: responder(host, port) == project, what=f"{project} replies")


def wait_owner(engines: list[Engine], port: int, project: str) -> None:
    def owners(host: Host) -> set[str]:
        return {
            row["project"] for row in host.json("project", "ls")["claims"] if row["detail"] == f"{port}/tcp"
        }

    for engine in engines:
        wait_until(lambda host=engine.host: owners(host) == {project}, what=f"{project} owns the port")


@contextmanager
def visitors(host: Host, port: int) -> Iterator[list[str]]:
    """The responders of one connection after the other."""
    replies, stop = list[str](), threading.Event()

    def visit() -> None:
        while not stop.wait(0.01):
            replies.append(responder(host, port))

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield replies
    finally:
        stop.set()
        thread.join()


def test_staging_is_refused_even_while_production_has_no_container(joined: list[Engine]) -> None:
    one, two = joined
    start(one, "shop", 8001)
    wait_owner(joined, 8001, "shop")
    one.docker("rm", "--force", "shop-web-1")
    one.host.stop()
    one.host.relaunch()
    for engine in joined:
        refused = try_start(engine, "staging", 8001)
        assert "port 8001/tcp of all hosts belongs to the project shop" in refused.stderr
    start(two, "shop", 8001)
    wait_served(joined, 8001, "shop")


def test_a_handover_has_no_gap_and_can_be_rolled_back(joined: list[Engine]) -> None:
    one, two = joined
    start(one, "blue", 8002)
    wait_owner(joined, 8002, "blue")
    wait_served(joined, 8002, "blue")
    with visitors(two.host, 8002) as replies, connect(two.host, 8002) as established:
        two.host.tulle("project", "claim", "green", "--port", "8002")
        start(two, "green", 8002, *READY_FILE)
        wait_until(lambda: one.host.knows("green-web-1.tulle.internal"))
        assert responder(one.host, 8002) == "blue"
        two.inside("green-web-1", "touch", "/ready")
        wait_served(joined, 8002, "green")
        assert reply(established) == "blue"
        with followed(Code.PORT_CONFLICT, one.host.report, "belongs to the project green") as advice:
            advice.run(one.host, "tulle project claim blue")
        wait_served(joined, 8002, "blue")
    assert "" not in replies


def test_a_project_that_started_in_a_partition_does_not_serve_during_a_deployment(lab: Lab) -> None:
    one, two = engines = joined_engines(lab, 2)
    for engine in engines:  # each host gets its share of the addresses
        engine.run("first", options=["--network=tulle"])
    lab.partition([one.host], [two.host])
    for engine, project in ((one, "staging"), (two, "shop")):
        start(engine, project, 8003)
        wait_served([engine], 8003, project)
    two.host.tulle("project", "claim", "shop", "--port", "8003")
    lab.heal()
    wait_served(engines, 8003, "shop")
    wait_until(lambda: provoked(Code.PORT_CONFLICT, one.host.report()))
    two.docker("rm", "--force", "shop-web-1")
    wait_served(engines, 8003, "")
    start(two, "shop", 8003)
    wait_served(engines, 8003, "shop")
