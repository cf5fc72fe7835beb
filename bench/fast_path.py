"""The CPU time of the whole path between two containers, beside other data paths.

    python -m bench fast_path                  measures without encryption, and writes the pages
    python -m bench.fast_path [PART...]        prints tables; parts: plain, segmented, docker, wireguard

Client and server share one CPU at real-time priority, so each rate is the inverse of the CPU time of both
hosts, and other work on the machine hardly changes it. All paths take turns, and figures are medians of the
ratios within a round. The hosts have Docker's NAT and filter rules.

``segmented``: the wire carries packets of at most 1,500 bytes, and the receiver merges them again (GRO), as
with a network card. ``wireguard`` needs a kernel with WireGuard (``scripts/kernel trixie``). It encrypts in
threads of its own, so that part needs an idle machine. ROUNDS and MILLISECONDS set the effort.
"""

import os
import statistics
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from bench.all_results import table
from bench.datapath import MTU
from bench.docker.ground import OVERLAY, TULLE, Box, Ground
from bench.turns import in_turns
from e2e.test_released_version import released_host
from lab.container import Container
from lab.host import Host
from lab.lab import Lab
from lab.namespace import Namespace
from lab.namespace import run as command
from lab.wait import wait_until

ROUNDS = int(os.environ.get("ROUNDS", "9"))
MILLISECONDS = os.environ.get("MILLISECONDS", "200")
MEASURES = ("stream", "round_trips", "connections")
WITHOUT_FAST_PATH = "f3a613d3"
"""Version 0.6."""
BASELINE, OURS, RELAYED = "VXLAN and bridge", "tulle", "tulle, over a relay"
HOSTS, HOSTS_BEFORE = "host to host", "host to host, beside tulle 0.6"
GOALS = {"stream": 1.5, "round_trips": 1.55, "connections": 1.6}
PASSWORD = ("--password", "a long and rather random secret 4711")
SEGMENTING = ("tso", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation")
DOCKER_RULES = """*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
COMMIT
*filter
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 -j ACCEPT
COMMIT
"""

Ratios = dict[str, dict[str, float]]
"""By data path and measure."""


class Ends(NamedTuple):
    client: Namespace
    server: Namespace
    address: str


def run() -> dict[str, Any]:
    """The ratios of all parts that need no WireGuard, and a line for each goal."""
    figures = {part: PARTS[part]() for part in ("plain", "segmented", "docker")}
    plain = figures["plain"]
    goals = [(f"{name} against plain kernel VXLAN", plain[OURS][name], goal) for name, goal in GOALS.items()]
    goals += [
        ("stream of 1,500-byte packets against plain kernel VXLAN", figures["segmented"][OURS]["stream"], 1),
        ("stream over a relay against a direct one", plain[RELAYED]["stream"] / plain[OURS]["stream"], 0.8),
        (
            "round trips of the hosts themselves against those beside version 0.6",
            plain[HOSTS]["round_trips"] / plain[HOSTS_BEFORE]["round_trips"],
            0.99,
        ),
    ]
    lines = [
        (
            f"fast path, per CPU time: {what.replace('_', ' ')}",
            f"{ratio:.2f}",
            f"at least {goal}",
            ratio >= goal,
        )
        for what, ratio, goal in goals
    ]
    return {"figures": figures, "lines": lines}


def unencrypted(*, segmented: bool) -> Ratios:
    with Lab() as lab:
        first, second, beyond = hosts = lab.network(3)
        earlier = [released_host(lab, WITHOUT_FAST_PATH) for _ in range(2)]
        earlier[0].launch()
        earlier[1].launch(earlier[0])
        lab.cut(first, beyond)
        for host in (*hosts, *earlier):
            _like_a_docker_host(host)
            if segmented:
                words = [word for feature in SEGMENTING for word in (feature, "off")]
                host.run("ethtool", "-K", "eth0", "gro", "on", *words)
                lab.switch.run("ethtool", "-K", host.port, *words)
        paths = {
            HOSTS: Ends(first, second, str(second.address)),
            HOSTS_BEFORE: Ends(earlier[0], earlier[1], str(earlier[1].address)),
            "routed without a tunnel": _routed(first, second, "10.99.0"),
            BASELINE: _bridged_vxlan(first, second, "10.99.0"),
            "tulle 0.6": _tulle(earlier[0], earlier[1], "old"),
            OURS: _tulle(first, second, "direct"),
            RELAYED: _tulle(first, beyond, "relayed"),
            "tulle, on one host": _tulle(first, first, "local"),
        }
        wait_until(lambda: first.view("connections").count("fast-path=on") == 1, 60, "one neighbour is left")
        wait_until(lambda: " fastdp " in earlier[0].view("connections"), 60, "tunnels of version 0.6")
        return _compare(lab, paths, BASELINE, MEASURES[:1] if segmented else MEASURES)


def encrypted() -> Ratios:
    with Lab() as lab:
        first, second = hosts = lab.network(2, *PASSWORD)
        _manual_wireguard(hosts)
        for host in hosts:
            _like_a_docker_host(host)
        paths = {
            "host to host over WireGuard": Ends(first, second, "10.76.0.2"),
            "routed over WireGuard": _routed(first, second, "10.76.0"),
            "VXLAN and bridge over WireGuard": _bridged_vxlan(first, second, "10.76.0"),
            OURS: _tulle(first, second, "direct"),
        }
        wait_until(lambda: "fast-path=on" in first.view("connections"), 60, "the fast path over WireGuard")
        return _compare(lab, paths, "VXLAN and bridge over WireGuard", MEASURES)


def beside_docker() -> Ratios:
    with Ground() as ground:
        paths = {}
        for name, network in (("Docker's overlay", OVERLAY), (OURS, TULLE)):
            client, server = (
                Box(engine, f"{network}-{end}", network) for end, engine in enumerate(ground.engines[:2])
            )
            paths[name] = Ends(client, server, server.address)
        try:
            return _compare(ground.lab, paths, "Docker's overlay", MEASURES)
        finally:
            for ends in paths.values():
                ends.server.end()


PARTS: dict[str, Callable[[], Ratios]] = {
    "plain": partial(unencrypted, segmented=False),
    "segmented": partial(unencrypted, segmented=True),
    "docker": beside_docker,
    "wireguard": encrypted,
}


def _compare(lab: Lab, paths: Mapping[str, Ends], baseline: str, measures: Sequence[str]) -> Ratios:
    program = lab.directory / "load"
    command(["clang", "-O2", "-o", program, Path(__file__).with_name("load.c")])
    load = ("taskset", "-c", str(max(os.sched_getaffinity(0))), "chrt", "--fifo", "1", str(program))

    def rate(ends: Ends, measure: str) -> float:
        return float(ends.client.run(*load, measure, ends.address, MILLISECONDS).stdout)

    for name, ends in paths.items():
        ends.server.start(*load, "serve")
        wait_until(partial(rate, ends, "round_trips"), 60, name)
    ratios: Ratios = {name: {} for name in paths}
    for measure in measures:
        rates = in_turns({name: partial(rate, ends, measure) for name, ends in paths.items()}, ROUNDS)
        for name in paths:
            rounds = zip(rates[name], rates[baseline], strict=True)
            ratios[name][measure] = statistics.median(found / base for found, base in rounds)
    return ratios


def _like_a_docker_host(host: Host) -> None:
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    host.run("iptables-restore", "--noflush", text=DOCKER_RULES)


def _tulle(near: Host, far: Host, name: str) -> Ends:
    client, server = near.container(f"{name}-client"), far.container(f"{name}-server")
    near.attach(client)
    return Ends(client, server, str(far.attach(server).ip))


def _container(host: Host, name: str, address: str) -> Container:
    """A container whose host-side veth has this name."""
    made = host.container(name)
    host.ip(f"link add name {name} mtu {MTU} up type veth peer name eth0 mtu {MTU} netns {made.name}")
    made.ip(f"address add {address}/24 dev eth0", "link set eth0 up")
    return made


def _routed(near: Host, far: Host, underlay: str) -> Ends:
    """As Calico, and flannel with host-gw or WireGuard."""
    made = []
    for host, other in ((near, far), (far, near)):
        made.append(_container(host, "routed", f"10.78.{host.number}.2"))
        host.ip(
            f"address add 10.78.{host.number}.1/24 dev routed",
            f"route add 10.78.{other.number}.0/24 via {underlay}.{other.number}",
        )
        made[-1].ip(f"route add default via 10.78.{host.number}.1")
    return Ends(made[0], made[1], f"10.78.{far.number}.2")


def _bridged_vxlan(near: Host, far: Host, underlay: str) -> Ends:
    """As flannel's default."""
    made = []
    for host, other in ((near, far), (far, near)):
        made.append(_container(host, "plain", f"10.77.0.{host.number}"))
        host.ip(
            f"link add plain-vx mtu {MTU} up type vxlan id 77 dstport 4790 remote {underlay}.{other.number}"
            " noudpcsum",
            "link add plain-br up type bridge",
            "link set plain master plain-br",
            "link set plain-vx master plain-br",
        )
    return Ends(made[0], made[1], f"10.77.0.{far.number}")


def _manual_wireguard(hosts: Sequence[Host]) -> None:
    keys = {host: command(["wg", "genkey"]).stdout for host in hosts}
    for host, other in (hosts, hosts[::-1]):
        (host.directory / "manual.key").write_text(keys[host])
        public = command(["wg", "pubkey"], text=keys[other]).stdout.strip()
        host.ip(
            f"link add manual-wg mtu {MTU + 50} up type wireguard",
            f"address add 10.76.0.{host.number}/24 dev manual-wg",
        )
        host.run(
            *f"wg set manual-wg private-key {host.directory}/manual.key listen-port 51820 peer {public}"
            f" allowed-ips 10.76.0.{other.number}/32,10.78.{other.number}.0/24"
            f" endpoint {other.address}:51820".split()
        )


def ratio_table(ratios: Ratios) -> str:
    """A row for each data path."""
    measures = [measure.replace("_", " ") for measure in ratios[OURS]]
    rows = ((name, *(f"{ratio:.2f}" for ratio in row.values())) for name, row in ratios.items())
    return table(("", *measures), rows)


if __name__ == "__main__":
    for part in sys.argv[1:] or ("plain", "segmented", "docker"):
        print(f"{part}\n{ratio_table(PARTS[part]())}", flush=True)
