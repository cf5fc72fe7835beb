"""A Compose project with the members of one clustered server."""

import json
import secrets
import socket
from collections.abc import Sequence
from functools import partial

from lab import Namespace, wait_until
from lab.engines import Engine
from systems.applications import image
from systems.applications.member import Member
from systems.applications.servers import Server

IMAGE = "applications"
_TIMEOUT = 100
_VALUE_BYTES = 4000
"""Several times the MTU, so that UDP needs fragments."""


class Project:
    """One member for each entry of ``engines``. Projects differ only in the driver and in ``ports:``."""

    def __init__(self, server: Server, driver: str, engines: Sequence[Engine], has_ports: bool) -> None:
        self.name = f"{type(server).__name__.lower()}-{driver}{'-ports' * has_ports}"
        self.members = [Member(engine, f"{self.name}-{n}") for n, engine in enumerate(engines, 1)]
        self._server, self._ports = server, server.ports if has_ports else ()
        self._directory = engines[0].host.lab.directory / self.name
        self._directory.mkdir()
        file = {
            "services": {member.name: self._service(member) for member in self.members},
            "volumes": {member.name: {} for member in self.members},
            "networks": {"default": {"driver": driver}},
        }
        (self._directory / "compose.yaml").write_text(json.dumps(file))

    def _service(self, member: Member) -> dict[str, object]:
        names = [peer.name for peer in self.members]
        return {
            "image": IMAGE,
            "container_name": member.name,
            "hostname": member.name,
            "command": ["sh", "-ec", self._server.script.replace("$", "$$")],
            "environment": {"MEMBERS": ",".join(names), "FIRST": names[0]},
            "stop_grace_period": "2m",
            "ports": self._ports,
            "networks": {"default": {"aliases": ["cluster"]}},
            "volumes": [*image.volumes(), f"{member.name}:/data"],
        }

    def up(self) -> None:
        for member in self.members:
            self.recreate(member)
        self._server.bootstrap(self.members)

    def recreate(self, member: Member) -> None:
        """Returns when the member responds, as in a rolling update."""
        image.compose(member.engine, self._directory, "up", "--detach", "--force-recreate", member.name)
        wait_until(partial(self._server.view, member), _TIMEOUT, f"{member.name} responds", interval=1)

    def down(self) -> None:
        for engine in {member.engine for member in self.members}:
            image.compose(engine, self._directory, "down", "--volumes", "--timeout=0")

    def wait_split(self) -> None:
        """Until both sides have noticed that the last member is cut off."""
        self._wait_view(self.members[:-1])
        self._wait_view(self.members[-1:])

    def wait_healthy(self, client: Namespace) -> None:
        self._wait_view(self.members)
        self._wait_replicated()
        self._wait_published(client)

    def _wait_view(self, members: Sequence[Member]) -> None:
        """Until each of these members sees exactly these members."""
        names = {member.address: member.name for member in self.members}

        def is_agreed() -> bool:
            for member in members:
                view = sorted(names.get(peer, peer) for peer in self._server.view(member))
                assert view == [peer.name for peer in members], f"{member.name} sees {view}"
            return True

        wait_until(is_agreed, _TIMEOUT, f"{self.name} has {len(members)} members", interval=2)

    def _wait_replicated(self) -> None:
        """Until all members have a new value from the last member."""
        value = secrets.token_hex(_VALUE_BYTES)

        def is_replicated() -> bool:
            self._server.write(self.members[-1], value)
            return all(self._server.has(member, value) for member in self.members)

        wait_until(is_replicated, _TIMEOUT, f"{self.name} replicates a value", interval=1)

    def _wait_published(self, client: Namespace) -> None:
        """Until each member accepts an external client at its TCP ``ports``."""

        def accepts(member: Member, port: str) -> bool:
            with client.socket(kind=socket.SOCK_STREAM) as connection:
                return connection.connect_ex((str(member.engine.host.address), member.host_port(port))) == 0

        for member in self.members:
            for port in self._ports:
                if port.endswith("/tcp"):
                    wait_until(partial(accepts, member, port), what=f"{member.name} publishes {port}")
