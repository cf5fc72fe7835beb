"""Holds each container's address on docker_gwbridge, to which Docker forwards the container's ``ports``.

The Docker driver sets these addresses. The feature ``DockerFirewall`` reads them, for its handling of the
iptables chain DOCKER-USER.
"""

from collections.abc import Callable
from ipaddress import IPv4Address


class GwbridgeAddresses:
    def __init__(self) -> None:
        self.by_veth: dict[str, IPv4Address] = {}
        """By the host-side veth of the tulle interface that serves the ports."""
        self.listeners: list[Callable[[], None]] = []  # called after each change

    def set(self, veth: str, address: IPv4Address | None) -> None:
        """Set the address for a veth; None removes it."""
        if address == self.by_veth.get(veth):
            return
        if address is None:
            del self.by_veth[veth]
        else:
            self.by_veth[veth] = address
        for listener in self.listeners:
            listener()
