"""TCP connections that are opened once, and must carry data again after every round of faults."""

import socket
from contextlib import ExitStack
from dataclasses import dataclass

from lab.namespace import Namespace
from lab.reach import Echo, is_allowed
from lab.wait import wait_until
from stress.faults.cluster import Cluster
from tulle.mesh.outages import RESTART

PORT = 7100
SERVER = "192.168.8.8"
"""At the site. Only one host is its gateway, because a failover would rightly end the connection."""
PATIENCE = 60.0


@dataclass
class _Connection:
    what: str
    client: Namespace
    address: object
    end: socket.socket | None = None

    def open(self) -> None:
        self.close()
        wait_until(lambda: is_allowed(self.client, self.address, PORT), PATIENCE, self.what)
        self.end = self.client.socket(kind=socket.SOCK_STREAM)
        self.end.settimeout(PATIENCE)
        self.end.connect((str(self.address), PORT))
        self.check()

    def check(self) -> None:
        assert self.end is not None
        try:
            self.end.sendall(b"?")
            reply = self.end.recv(1)
        except OSError as error:
            raise AssertionError(f"the open connection {self.what} broke: {error!r}") from None
        assert reply == b"?", f"the open connection {self.what} was closed"

    def close(self) -> None:
        if self.end is not None:
            self.end.close()


class OpenConnections:
    """One between containers, one through a gateway, and one through a published port of another host.

    ``outside``: an external client. ``site``: the LAN behind the last host. ``cleanup`` closes everything.
    """

    def __init__(self, cluster: Cluster, outside: Namespace, site: Namespace, cleanup: ExitStack) -> None:
        first, second, entry = cluster.hosts[:3]
        client, backend = cluster.add_plain(first), cluster.add_plain(second)
        site.ip(f"address add {SERVER}/24 dev eth0")
        for place in (backend.container, site):
            cleanup.enter_context(Echo(place, PORT))
        first.tulle("port", "add", PORT, backend.name)
        first.tulle("gateway", "add", f"{SERVER}/32", cluster.hosts[-1].short)
        self._published = _Connection("through a published port", outside, entry.address)
        self._all = [
            _Connection("between containers", client.container, backend.address),
            _Connection("through a gateway", client.container, SERVER),
            self._published,
        ]
        for connection in self._all:
            cleanup.callback(connection.close)
            connection.open()

    def check(self, apart: float) -> None:
        """``apart``: for how many seconds at most hosts could not reach each other. Raises AssertionError.

        After ``RESTART`` seconds a host may forget a backend, and with it the connections of its ports.
        """
        if apart >= RESTART:
            self._published.open()
        for connection in self._all:
            connection.check()
