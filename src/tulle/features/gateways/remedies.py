"""The `tulle gateway` commands that `status` prints."""

import shlex
from collections.abc import Iterable

from tulle.resources.channel import Gateway
from tulle.resources.egress import INTERNET, Subnet


def add_command(gateway: Gateway, network: str, hosts: Iterable[str] = ("HOST",)) -> str:
    """The command that gives a network a gateway with the same subnet and health check."""
    words = ["tulle", "gateway", "add", subnet_argument(gateway.subnet), *hosts]
    if network:
        words += ["--network", network]
    if gateway.check:
        words += ["--check", gateway.check]
    return shlex.join(words)


def subnet_argument(subnet: Subnet) -> str:
    return "--internet" if subnet == INTERNET else str(subnet)
