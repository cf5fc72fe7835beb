"""All replicas of nginx are replaced, one after the other and under load, and no request fails.

Meanwhile a connection to another service stays idle, and it survives up to 200,000 other connections.
"""

import http.client
import socket
import struct
import subprocess
import threading
from collections import Counter
from pathlib import Path

import pytest

from e2e.port_clients import backend, listening, outside_client, passes, publish
from lab import Container, Host, Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, joined_engines

CONFIG = """user root; pid /nginx.pid; daemon off; events {}
http { access_log off; server { listen 80; return 200 %s; }
  client_body_temp_path /; proxy_temp_path /; fastcgi_temp_path /; uwsgi_temp_path /; scgi_temp_path /; }"""
PLAIN = 'echo "$0" >/nginx.conf; exec /nginx -e stderr -c /nginx.conf'
"""As in the official image, whose stop signal is SIGQUIT."""
DELAYED = """echo "$0" >/nginx.conf; /nginx -e stderr -c /nginx.conf & trap : TERM; wait
until [ -e /drained ]; do sleep 0.1; done; kill -QUIT $!; wait"""
"""As with a pre-stop delay, nginx gets its signal when the hosts have reacted to that of the container. The
kernel resets the connections that wait in the queue of a socket that closes, whatever the network does."""
RESET_AT_CLOSE = struct.pack("ii", 1, 0)


def start_replica(engine: Engine, name: str, nginx: str, script: str) -> None:
    mounts = [
        f"{nginx}:/nginx",
        *(f"{path}:{path}" for path in ("/lib", "/lib64", "/etc/passwd", "/etc/group")),
    ]
    options = [word for mount in mounts for word in ("--volume", f"{mount}:ro")]
    options += ["--label", "tulle.publish=8080:80", "--label", "com.docker.compose.service=web"]
    options += ["--health-cmd", "wget -qO- 127.0.0.1", "--health-interval", "2s", "--health-retries", "10"]
    # tulle does not see the timeout of `docker stop -t`, and uses a container again that outlives its own.
    options += ["--stop-signal", "SIGQUIT"] if script == PLAIN else ["--stop-timeout", "120"]
    engine.docker(
        "run", "-d", "--name", name, "--network", "tulle", *options, IMAGE, "sh", "-c", script, CONFIG % name
    )


def connect_many(
    client: Container, entrances: list[Host], port: int, server: socket.socket, count: int
) -> None:
    """Open and reset ``count`` connections through each host, each from another address and port."""
    sources = [f"10.99.0.{100 + number}" for number in range(len(entrances))]
    client.ip(*(f"address add {source}/24 dev eth0" for source in sources))

    def connect() -> None:
        for source, entrance in zip(sources, entrances, strict=True):
            published = str(entrance.address), port
            for source_port in range(2000, 2000 + count):
                with socket.socket() as other:
                    other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
                    other.bind((source, source_port))
                    other.connect(published)
                    accepted, _ = server.accept()
                accepted.close()

    client.inside(connect)


@pytest.mark.timeout(1200)
@pytest.mark.mode(Mode.KERNEL_PATH)  # the sleeve is too slow for so many connections
@pytest.mark.parametrize("per_entrance", [500, pytest.param(50_000, marks=pytest.mark.long)])
def test_no_request_fails(lab: Lab, per_entrance: int) -> None:
    script = Path(__file__).parents[3] / "scripts" / "unpack-nginx"
    nginx = subprocess.run([script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    engines, client = joined_engines(lab, 3), outside_client(lab)
    hosts = [engine.host for engine in engines]
    replies: list[tuple[int, str]] = []
    failures: list[Exception] = []
    finished: Counter[int] = Counter()
    is_done = threading.Event()

    def request(number: int) -> None:
        connection = http.client.HTTPConnection(str(hosts[number].address), 8080, timeout=60)
        try:
            connection.request("GET", "/")
            replies.append((number, connection.getresponse().read().decode()))
        except (OSError, http.client.HTTPException) as error:
            failures.append(error)
        finally:
            connection.close()
            finished[number] += 1

    def load(number: int) -> None:
        while not is_done.wait(0.01):
            request(number)

    def is_backend(address: str) -> list[bool]:
        tables = (
            host.run("nft", "list", "table", "inet", "tulle-published", check=False).stdout for host in hosts
        )
        return [any(f"{address}{end}" in table for end in ", :") for table in tables]

    def start(engine: Engine, name: str, script: str) -> str:
        start_replica(engine, name, nginx, script)
        return str(engine.inspect(name)["NetworkSettings"]["Networks"]["tulle"]["IPAddress"])

    def wait_until_used(address: str) -> None:
        wait_until(lambda: all(is_backend(address)), 120, f"all hosts use {address}", interval=0.5)

    def wait_for_open_requests() -> None:
        before = finished.copy()
        wait_until(lambda: len(finished.copy() - before) == len(hosts), 120, "earlier requests are answered")

    def replace_by_stop_signal(engine: Engine, number: int) -> None:
        wait_until_used(start(engine, f"new{number}", PLAIN))
        stop = threading.Thread(target=engine.docker, args=["stop", f"old{number}"])
        stop.start()
        wait_until(lambda: not any(is_backend(old[number])), interval=0.5)
        wait_for_open_requests()
        engine.docker("exec", "-d", f"old{number}", "touch", "/drained")
        stop.join()

    def replace_on_drained_host(engine: Engine, number: int) -> None:
        """The manual's recipe, with the steps of `docker compose up`."""
        wait_until(lambda: not engine.host.json("drain")["unconfirmed"], 120)
        assert not any(is_backend(old[number]))
        wait_for_open_requests()
        engine.docker("stop", f"old{number}")
        address = start(engine, f"new{number}", PLAIN)
        engine.host.tulle("drain", "--undo")
        wait_until_used(address)

    scripts = DELAYED, PLAIN, PLAIN
    old = [start(engine, f"old{number}", scripts[number]) for number, engine in enumerate(engines)]
    chat, entrance = backend(hosts[0], "chat"), hosts[1]
    publish(hosts, "8081", "chat")
    for address in old:
        wait_until_used(address)
    with listening(chat, 8081) as server, client.socket(kind=socket.SOCK_STREAM) as idle:
        idle.settimeout(60)
        idle.connect((str(entrance.address), 8081))
        inside, _ = server.accept()
        threads = [threading.Thread(target=client.inside, args=[lambda n=n: load(n)]) for n in range(3)]
        for thread in threads:
            thread.start()
        try:
            for number, engine in enumerate(engines):
                replace = replace_by_stop_signal if scripts[number] == DELAYED else replace_on_drained_host
                replace(engine, number)
            replies.clear()
            expected = {(number, f"new{replica}") for number in range(3) for replica in range(3)}
            wait_until(lambda: expected <= set(replies.copy()), what="each host uses each new replica")
        finally:
            is_done.set()
            for thread in threads:
                thread.join()
        assert failures == []

        for host in hosts:  # all hosts share one conntrack table with other tests
            host.run("sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_timeout_close=1")
        # All take an entry in the table of the backend's host. Those that enter there cost less CPU.
        connect_many(client, [entrance, hosts[0], hosts[0], hosts[0]], 8081, server, per_entrance)
        with inside:
            assert passes(inside, idle)  # first, because a packet of the client would be tracked anew
            assert passes(idle, inside)
