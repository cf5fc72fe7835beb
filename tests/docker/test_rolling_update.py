"""All replicas of nginx are replaced, one after the other and under load, and no request fails."""

import http.client
import socket
import subprocess
import threading
from pathlib import Path

from e2e.test_connection_tracking import outside_client, passes
from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines

CONFIG = """user root; pid /nginx.pid; daemon off; events {}
http { access_log off; server { listen 80; return 200 %s; }
  client_body_temp_path /; proxy_temp_path /; fastcgi_temp_path /; uwsgi_temp_path /; scgi_temp_path /; }"""
SERVE = """echo "$0" >/nginx.conf; /nginx -e stderr -c /nginx.conf & trap : TERM; wait
until [ -e /drained ]; do sleep 0.1; done; kill -QUIT $!; wait"""
"""As with a pre-stop delay, nginx gets its signal when the hosts have reacted to that of the container. The
kernel resets the connections that wait in the queue of a socket that closes, whatever the network does."""


def start_replica(engine: Engine, name: str, nginx: str) -> None:
    mounts = [
        f"{nginx}:/nginx",
        *(f"{path}:{path}" for path in ("/lib", "/lib64", "/etc/passwd", "/etc/group")),
    ]
    options = [word for mount in mounts for word in ("--volume", f"{mount}:ro")]
    options += ["--label", "tulle.publish=8080:80", "--label", "com.docker.compose.service=web"]
    options += ["--health-cmd", "wget -qO- 127.0.0.1", "--health-interval", "2s", "--health-retries", "10"]
    engine.docker(
        "run", "-d", "--name", name, "--network", "tulle", *options, IMAGE, "sh", "-c", SERVE, CONFIG % name
    )


def test_no_request_fails(lab: Lab) -> None:
    script = Path(__file__).parents[2] / "scripts" / "unpack-nginx"
    nginx = subprocess.run([script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    engines, client = joined_engines(lab, 3), outside_client(lab)
    hosts = [engine.host for engine in engines]
    replies: list[tuple[int, str]] = []
    failures: list[Exception] = []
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

    def load(number: int) -> None:
        while not is_done.wait(0.01):
            request(number)

    def is_backend(address: str) -> list[bool]:
        tables = (
            host.run("nft", "list", "table", "inet", "tulle-published", check=False).stdout for host in hosts
        )
        return [any(f"{address}{end}" in table for end in ", :") for table in tables]

    def start(engine: Engine, name: str) -> str:
        start_replica(engine, name, nginx)
        address: str = engine.inspect(name)["NetworkSettings"]["Networks"]["tulle"]["IPAddress"]
        wait_until(lambda: all(is_backend(address)), 120, f"all hosts use {name}", interval=0.5)
        return address

    options = ["--network", "tulle", "--label", "tulle.publish=8081:80"]
    engines[0].run("chat", "nc", "-ll", "-p", "80", "-e", "cat", options=options)
    old = [start(engine, f"old{number}") for number, engine in enumerate(engines)]
    with client.socket(kind=socket.SOCK_STREAM) as idle:
        wait_until(lambda: idle.connect_ex((str(hosts[1].address), 8081)) == 0)
        threads = [threading.Thread(target=client.inside, args=[lambda n=n: load(n)]) for n in range(3)]
        for thread in threads:
            thread.start()
        try:
            for number, engine in enumerate(engines):
                start(engine, f"new{number}")
                stop = threading.Thread(target=engine.docker, args=["stop", "-t", "120", f"old{number}"])
                stop.start()
                wait_until(lambda address=old[number]: not any(is_backend(address)), interval=0.5)
                engine.docker("exec", "-d", f"old{number}", "touch", "/drained")
                stop.join()
            replies.clear()
            expected = {(number, f"new{replica}") for number in range(3) for replica in range(3)}
            wait_until(lambda: expected <= set(replies.copy()), what="each host uses each new replica")
        finally:
            is_done.set()
            for thread in threads:
                thread.join()
        assert failures == []
        assert passes(idle, idle)
