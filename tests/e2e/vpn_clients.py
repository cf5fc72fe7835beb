"""Adds VPN clients to a cluster, and connects them."""

import itertools
import re
from contextlib import closing
from ipaddress import IPv4Address

from e2e.port_backends import Answering, ask
from lab import Container, Host, Lab, wait_until
from lab.vpn_client import VpnClient
from tulle.host.wireguard.device import is_available
from tulle.networks.ipv6 import with_prefix

DOMAIN = "tulle.internal."
PORTS = itertools.count(8080)
"""A port stays in use for a while after its connections."""


def closed_network(lab: Lab, *kinds: type[Host]) -> list[Host]:
    """Hosts of the plain kind use no WireGuard. Between the others, frames pass without the daemons."""
    common = [] if is_available() else ["--trusted-subnets", "10.99.0.0/24"]
    hosts = [lab.host(kind=kind) for kind in kinds]
    for host in hosts:
        options = [*([hosts[0]] if host is not hosts[0] else []), *(["--no-fastdp"] * (type(host) is Host))]
        host.begin_launch("--password", "swordfish-on-a-laptop", *common, *options)
    for host in hosts:
        host.wait_ready()
    lab.wait_connected(hosts)
    return hosts


def add(host: Host, *words: str) -> dict[str, str]:
    """The configurations that the command prints, by gateway."""
    printed = wait_until(lambda: host.tulle("client", "add", *words), what="the keys of hosts are known")
    return dict(re.findall(r"^# \S+ through (\S+)\n(.*?)(?=^#|\Z)", printed, re.MULTILINE | re.DOTALL))


def started(host: Host, name: str, *options: str) -> tuple[Container, IPv4Address]:
    box = host.container(name)
    return box, host.attach(box, "--hostname", name, *options).ip


def reach_each_other(laptop: VpnClient, name: str, box: Container, box_name: str, ipv6: bool = True) -> None:
    """By name, and each sees the address of the other. The container begins."""
    (there,) = wait_until(lambda: box.resolve(f"{name}.{DOMAIN}"), 60, f"{box_name} finds {name}")
    (here,) = wait_until(lambda: laptop.resolve(f"{box_name}.{DOMAIN}"), 60, f"{name} finds {box_name}")
    assert (box.resolve(name), laptop.resolve(box_name)) == ([there], [here])
    port = next(PORTS)
    with closing(Answering(laptop, name, port)), closing(Answering(box, box_name, port)):
        wait_until(lambda: ask(box, there, port) == f"{name} {here}", 60)
        wait_until(lambda: ask(laptop, here, port) == f"{box_name} {there}", 60)
        if ipv6:
            wait_until(lambda: ask(laptop, with_prefix(here), port) == f"{box_name} {with_prefix(there)}", 60)
    assert laptop.pings(here, size=3000)
