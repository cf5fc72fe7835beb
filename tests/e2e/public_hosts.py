"""Hosts with public addresses."""

import socket

from lab import Host

PUBLIC, OTHER_PUBLIC = "192.88.99.1", "192.88.99.2"
"""These exist only in the lab's namespaces."""


def reaches(host: Host, address: object) -> bool:
    with host.socket(kind=socket.SOCK_STREAM) as probe:
        probe.settimeout(2)
        return probe.connect_ex((str(address), 6783)) == 0
