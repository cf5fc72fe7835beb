"""A container of a clustered server, as the test sees it."""

import http.client
import json
import socket
from contextlib import closing
from pathlib import Path
from typing import Any

from lab import Namespace, run
from lab.engines import Engine


class Member(Namespace):
    """``name`` is its Compose service, container name and host name.

    A server that is not ready raises AssertionError, so that ``wait_until`` tries again.
    """

    def __init__(self, engine: Engine, name: str) -> None:
        super().__init__(name)
        self.engine = engine

    @property
    def pid(self) -> int:
        if pid := self.engine.pid(self.name):
            return pid
        raise RuntimeError(f"{self.name} has exited")

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self.pid}/ns/net")

    @property
    def address(self) -> str:
        (network,) = self.engine.inspect(self.name)["NetworkSettings"]["Networks"].values()
        return network["IPAddress"]

    def host_port(self, port: str) -> int:
        return int(self.engine.inspect(self.name)["NetworkSettings"]["Ports"][port][0]["HostPort"])

    def log(self) -> str:
        done = self.engine.docker("logs", "--tail=40", self.name, check=False)
        return done.stdout + done.stderr

    def execute(self, *command: str) -> str:
        """Like ``docker exec``, but cheap enough for polling."""
        enter = "nsenter", "--all", f"--target={self.pid}"
        return run([*enter, "timeout", "30", *command], env={"PATH": "/usr/bin"}).stdout.strip()

    def connect(self, port: int) -> socket.socket:
        """To its loopback, which also works in a partition."""
        connection = self.socket(kind=socket.SOCK_STREAM)
        if connection.connect_ex(("127.0.0.1", port)):
            connection.close()
            raise AssertionError(f"{self.name} does not listen on port {port}")
        return connection

    def http(self, port: int, path: str, method: str = "GET", body: object = None) -> Any:
        """The request and the response are JSON."""
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = self.connect(port)
            sent = None if body is None else json.dumps(body)
            try:
                connection.request(method, path, sent, {"Content-Type": "application/json"})
                response = connection.getresponse()
                received = response.read()
            except ConnectionError as error:
                raise AssertionError(f"{self.name}: {error}") from error
        assert response.status < 300, f"{self.name}: {response.status} {received!r}"
        return json.loads(received or "null")
