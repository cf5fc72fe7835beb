"""Each fault is a context manager that describes what it did, and what must hold meanwhile."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from random import Random

from lab.offloads import merge_datagrams, receive_timestamps
from stress.faults.wireguard.sites import PUBLIC_DELAY, Sites


class Expected(Enum):
    SECRECY = auto()
    ANY_PATH = auto()
    BEST_PATHS = auto()


Fault = Iterator[tuple[str, Expected]]


@contextmanager
def private_outage(sites: Sites, rng: Random) -> Fault:
    rule = rng.choice(["drop", "meta l4proto udp drop", f"iifname {sites.servers[0].switch_port} drop"])
    sites.private.rules(rule)
    yield f"the private network has the rule `{rule}`", Expected.ANY_PATH
    sites.private.rules()


@contextmanager
def smaller_mtu(sites: Sites, rng: Random) -> Fault:
    router, mtu = rng.choice(sites.routers), rng.choice([1280, 1420, 1452])
    routes = "10.99.0.0/24 dev outside", f"{router.lan.network} dev inside"
    router.ip(*(f"route replace {route} mtu {mtu}" for route in routes))
    yield f"the line of home{router.number} has the MTU {mtu}", Expected.ANY_PATH
    router.ip(*(f"route replace {route}" for route in routes))
    for host in sites.lab.hosts:  # Linux would remember the path MTU for ten minutes
        host.ip("route flush cache")


@contextmanager
def black_hole(sites: Sites, rng: Random) -> Fault:
    router, size = rng.choice(sites.routers), rng.choice([1280, 1420])
    router.behind.rules(f"ip protocol udp ip length > {size} drop")
    yield f"home{router.number} silently loses datagrams over {size} bytes", Expected.ANY_PATH
    router.behind.rules()


@contextmanager
def blocked_wireguard(sites: Sites, rng: Random) -> Fault:
    router = rng.choice(sites.routers)
    router.behind.rules("meta l4proto udp @th,64,16 0x0400 drop")
    yield f"a filter at home{router.number} drops WireGuard", Expected.ANY_PATH
    router.behind.rules()


@contextmanager
def router_restart(sites: Sites, rng: Random) -> Fault:
    router = rng.choice(sites.routers)
    router.flush()
    yield f"the router of home{router.number} forgets its mappings", Expected.ANY_PATH


@contextmanager
def gro(sites: Sites, rng: Random) -> Fault:
    feature = rng.choice(["rx-gro-list", "rx-udp-gro-forwarding"])
    for host, switch in sites.switches.items():
        merge_datagrams(host, switch, feature)
    for host in sites.servers:
        _deliver_in_bursts(sites, host.switch_port, "120ms")
    yield f"all hosts have {feature}, and the servers receive bursts", Expected.BEST_PATHS
    for host in sites.servers:
        _deliver_in_bursts(sites, host.switch_port, "0ms")
    for host in sites.switches:
        host.run("ethtool", "-K", "eth0", "gro", "off", feature, "off")


def _deliver_in_bursts(sites: Sites, port: str, interval: str) -> None:
    netem = "netem", "delay", PUBLIC_DELAY, "slot", interval, interval
    sites.lab.switch.run("tc", "qdisc", "change", "dev", port, "root", *netem)


@contextmanager
def fair_queue(sites: Sites, rng: Random) -> Fault:
    for host in sites.servers:
        host.run("tc", "qdisc", "add", "dev", "eth0", "root", "fq")
    with receive_timestamps(sites.servers[0]):
        yield "the servers have fq and receive timestamps", Expected.BEST_PATHS
    for host in sites.servers:
        host.run("tc", "qdisc", "delete", "dev", "eth0", "root")


@contextmanager
def killed_daemon(sites: Sites, rng: Random) -> Fault:
    host = rng.choice(sites.lab.hosts)
    host.kill()
    yield f"the daemon of {host.short} is killed", Expected.BEST_PATHS
    host.relaunch()


@contextmanager
def flushed_host(sites: Sites, rng: Random) -> Fault:
    host = rng.choice(sites.lab.hosts)
    host.kill()
    host.nft("flush ruleset")
    host.ip("route flush table 6784")
    yield f"{host.short} loses its daemon, firewall and tunnel routes", Expected.SECRECY
    host.relaunch()


FAULTS = (
    private_outage,
    smaller_mtu,
    black_hole,
    blocked_wireguard,
    router_restart,
    gro,
    fair_queue,
    killed_daemon,
    flushed_host,
)
