"""Containers with allow rules, and what reaches them."""

import socket
from ipaddress import IPv4Address
from itertools import count

from lab import Container, Host, wait_until
from lab.host import tulle_program

_numbers = count(1)


class Place:
    """A network of one test, on hosts that several tests share."""

    def __init__(self, hosts: list[Host], *options: str, shared: bool = False) -> None:
        self.network = "" if shared else f"net{next(_numbers)}"
        self.options = ["--network", self.network] if self.network else []
        if self.network:
            hosts[0].tulle("network", "create", *options, self.network)
            for host in hosts:
                wait_until(lambda host=host: host.http("GET", f"/networks/{self.network}")[0] == 200)

    def start(self, host: Host, name: str, *options: str) -> tuple[Container, IPv4Address]:
        box = host.container(f"{name}{next(_numbers)}")
        return box, host.attach(box, *self.options, "--hostname", name, *options).ip


def notes(host: Host, *words: object) -> str:
    """What a command says beside its result."""
    return host.run(*tulle_program(), *map(str, words), env=host.environment()).stderr


def port_of(host: Host, box: Container) -> str:
    index = box.run("cat", "/sys/class/net/tulle0/iflink").stdout.strip()
    return host.inside(lambda: socket.if_indextoname(int(index)))
