"""The underlay. h1 and h2 share a site and a private network. A router connects that site to h3's."""

import itertools
from ipaddress import IPv4Address

from lab import Lab
from lab.lookups import EXTERNAL_ADDRESS
from lab.namespace import Namespace
from lab.switch import Switch
from stress.operations.workloads import HOSTS

PUBLIC = {
    "h1": ("198.51.100.1", "198.51.100.11"),
    "h2": ("198.51.100.2", "198.51.100.12"),
    "h3": ("203.0.113.3", "203.0.113.13"),
}
"""A host has one of its two addresses at a time."""
PRIVATE = {"h1": "10.0.0.1", "h2": "10.0.0.2"}
ROUTERS = {"h1": "198.51.100.254", "h2": "198.51.100.254", "h3": "203.0.113.254"}
SUBNETS = "198.51.100.0/24,203.0.113.0/24,10.0.0.0/24"
EXTERNAL_SUBNET = "192.0.2.0/24"
OWNERS = {address: host for host in HOSTS for address in (*PUBLIC[host], PRIVATE.get(host)) if address}


class Sites:
    def __init__(self, lab: Lab, router: Namespace) -> None:
        self._public, self.private = lab.switch, Switch(f"{lab.prefix}private")
        lab.adopt(self.private)
        router.ip(
            *(f"address add {address}/24 dev eth0" for address in set(ROUTERS.values())),
            f"address add {EXTERNAL_ADDRESS}/32 dev lo",
            "route add blackhole default",
        )
        no_redirects = (f"net.ipv4.conf.{interface}.send_redirects=0" for interface in ("all", "eth0"))
        router.run("sysctl", "-qw", "net.ipv4.ip_forward=1", *no_redirects)

    def isolate(self, host: str) -> None:
        """From the other hosts. An empty name ends the partition."""
        pairs = [
            (IPv4Address(source), IPv4Address(destination))
            for source, destination in itertools.permutations(OWNERS, 2)
            if (OWNERS[source] == host) != (OWNERS[destination] == host)
        ]
        for switch in (self._public, self.private):
            switch.cut(pairs)
