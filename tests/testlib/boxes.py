"""Docker containers in which a test opens sockets."""

import re
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from lab import wait_until
from lab.engines import Engine
from lab.namespace import Namespace
from tulle.host.containers.namespace import enter

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
LARGE = bytes(4000)
"""More than each MTU on the path."""


@dataclass
class Box:
    """A container on the network with its name, in which the test opens sockets."""

    engine: Engine
    name: str

    def inside[T](self, work: Callable[[], T]) -> T:
        with open(f"/proc/{self.engine.pid(self.name)}/ns/net") as file, ThreadPoolExecutor(1) as thread:
            thread.submit(enter, file.fileno()).result()
            return thread.submit(work).result()

    def nft(self, commands: str) -> None:
        self.engine.host.run("nsenter", "-n", "-t", str(self.engine.pid(self.name)), "nft", commands)

    def ip(self, command: str) -> str:
        pid = str(self.engine.pid(self.name))
        return self.engine.host.run("nsenter", "-n", "-t", pid, "ip", *command.split()).stdout

    def tc(self, command: str) -> str:
        pid = str(self.engine.pid(self.name))
        return self.engine.host.run("nsenter", "-n", "-t", pid, "tc", *command.split()).stdout

    def address(self, network: str = "") -> str:
        return self.engine.inspect(self.name)["NetworkSettings"]["Networks"][network or self.name][
            "IPAddress"
        ]

    def default_interfaces(self) -> list[str]:
        with open(f"/proc/{self.engine.pid(self.name)}/net/route") as routes:
            return [words[0] for words in map(str.split, routes) if words[1] == "00000000"]

    def gwbridge_address(self) -> str:
        return self.ip("route show table local type local root 172.16.212.0/22").split()[1]

    def routed_interfaces(self) -> set[str]:
        """The interfaces in the main routing table."""
        return set(re.findall(r" dev (\S+)", self.ip("route")))

    def visible_addresses(self) -> dict[str, str]:
        """The interface of each address, except for loopback and link-local addresses."""
        lines = map(str.split, self.ip("-o address show scope global").splitlines())
        return {words[3].partition("/")[0]: words[1] for words in lines}

    def published(self, port: int, kind: int = TCP) -> int:
        ports = self.engine.inspect(self.name)["NetworkSettings"]["Ports"]
        return int(ports[f"{port}/{'tcp' if kind == TCP else 'udp'}"][0]["HostPort"])

    def sees(
        self, client: Namespace | Box, port: int = 80, kind: int = TCP, at: str = "", on: str = ""
    ) -> str:
        """See ``exchange``. Over TCP, the server binds its address ``on`` a network; over UDP, none."""
        target = at or str(self.engine.host.address), self.published(port, kind)
        return exchange(client, target, self, (self.address(on) if kind == TCP else "", port), kind)


def exchange(
    client: Namespace | Box,
    target: tuple[str, int],
    server: Namespace | Box,
    bound: tuple[str, int],
    kind: int = TCP,
) -> str:
    """The client's address as the server sees it; "" unless data passes in both directions."""
    with ExitStack() as stack:
        family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
        near = stack.enter_context(client.inside(lambda: socket.socket(family, kind)))
        far = stack.enter_context(server.inside(lambda: socket.socket(type=kind)))
        near.settimeout(1)
        far.settimeout(1)
        far.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        far.bind(bound)
        if kind == TCP:
            far.listen()
        try:
            near.connect(target)
            near.sendall(LARGE)
            if kind == TCP:
                far, source = far.accept()
                stack.enter_context(far).settimeout(1)
                far.sendall(far.recv(len(LARGE)))
            else:
                request, source = far.recvfrom(len(LARGE))
                far.sendto(request, source)
            return source[0] if near.recv(len(LARGE)) else ""
        except OSError:
            return ""


def start(engine: Engine, name: str, *options: str) -> Box:
    engine.run(name, options=["--network", name, *options])
    box = Box(engine, name)
    wait_until(lambda: box.default_interfaces() == ["eth0"], what="the default route is on eth0")
    return box
