"""Encrypted frames in the kernel, beside what one would set up by hand: VXLAN over WireGuard.

Both stand on the same two hosts, on the same wire, with the same MTU, and take turns. Where the kernel has no
WireGuard, a guest runs this (``scripts/kernel``). It is emulated, so only ratios count, and they vary.
``spread`` is the distance between the quartiles of a ratio.

A kernel without a JIT compiler for eBPF, such as User Mode Linux, interprets tulle's programs. The manual
setup has none.
"""

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from bench.datapath import MTU
from bench.page import ROOT
from bench.sleeve import PASSWORD, Ends, Rate, ping, tcp
from bench.turns import in_turns
from lab.container import Container
from lab.host import Host
from lab.lab import Lab
from lab.namespace import run as command
from lab.wait import wait_until
from tulle.host.wireguard.device import is_available

MINUTES = float(os.environ.get("MINUTES", "10"))
"""For the comparison. Many short runs: in a guest, the speed changes all the time."""
JIT = Path("/proc/sys/net/core/bpf_jit_enable")
GUEST_SECONDS = "3000"
SLOWNESS = 10
BLOCKED = """table inet blocked { chain in { type filter hook input priority -300;
  udp dport 6783 @th,64,32 0x04000000 drop; }; }"""
"""WireGuard's data, but not the sleeve's."""
MEASURES: dict[str, Callable[[Ends], Rate]] = {
    "TCP, 1 stream": partial(tcp, streams=1),
    "TCP, 4 streams": partial(tcp, streams=4),
    "ping p50": ping,
}


def run() -> dict[str, Any]:
    """Ratios to the manual setup, and how many pings were lost."""
    result = measure() if is_available() else _in_guest()
    return {**result, "lines": _lines(result)}


def measure() -> dict[str, Any]:
    """All figures, in this kernel."""
    with Lab() as lab:
        hosts = lab.network(2, *PASSWORD)
        client, server = (host.container(f"c{host.number}") for host in hosts)
        hosts[0].attach(client)
        ours = Ends(client, server, hosts[1].attach(server).ip)
        wait_until(lambda: " wireguard " in hosts[0].view("connections"), 60, "WireGuard carries the frames")
        wait_until(lambda: client.pings(ours.address), 30, "the containers talk")
        lost = _lost(lab, hosts[0], ours)
        _note("lost", lost)
        found = _compare(ours, _manual(hosts))
    figures = {"ping p50, ms": _ratio(found["ping p50"], lambda rate: rate.value)}
    for name in ("TCP, 1 stream", "TCP, 4 streams"):
        figures[f"{name}, Gbit/s"] = _ratio(found[name], lambda rate: rate.value)
        figures[f"{name}, CPU s/GB"] = _ratio(found[name], lambda rate: rate.cpu_per_gb)
    return {"figures": figures, "lost": lost, "jit": JIT.exists()}


def _compare(ours: Ends, manual: Ends) -> dict[str, list[tuple[Rate, Rate]]]:
    """Pairs of results of each measure, ours first, for ``MINUTES``."""
    found: dict[str, list[tuple[Rate, Rate]]] = {name: [] for name in MEASURES}
    end = time.monotonic() + 60 * MINUTES
    while time.monotonic() < end:
        for name, measure in MEASURES.items():
            turns = in_turns({"ours": partial(measure, ours), "manual": partial(measure, manual)}, 2)
            found[name] += zip(turns["ours"], turns["manual"], strict=True)
            _note(name, found[name][-2:])
    return found


def _note(what: str, found: object) -> None:
    """Say it at once: in a guest it may be long until the end."""
    print(what, found, file=sys.stderr, flush=True)


def _ratio(found: list[tuple[Rate, Rate]], figure: Callable[[Rate], float]) -> dict[str, float]:
    pairs = [(figure(ours), figure(manual)) for ours, manual in found]
    quartiles = statistics.quantiles([ours / manual for ours, manual in pairs], n=4)
    return {
        "ours": statistics.median(ours for ours, _ in pairs),
        "manual": statistics.median(manual for _, manual in pairs),
        "ratio": quartiles[1],
        "spread": quartiles[2] - quartiles[0],
        "runs": len(pairs),
    }


def _lost(lab: Lab, host: Host, ends: Ends) -> dict[str, int]:
    """Pings, of 20 a second, that were lost while something happened."""

    def during(act: Callable[[], object]) -> int:
        assert isinstance(ends.client, Container)
        stream = ends.client.ping_stream(ends.address, lab.directory / "ping.log")
        wait_until(lambda: stream.answers > 20)
        act()
        before = stream.answers
        wait_until(lambda: stream.answers > before + 20)
        stream.stop()
        return stream.lost

    def uses(transport: str) -> None:
        wait_until(lambda: f" {transport} " in host.view("connections"), 90, f"frames go by {transport}")

    def restart() -> None:
        host.kill()
        host.relaunch()
        uses("wireguard")

    def unblock() -> None:
        host.nft("delete table inet blocked")
        uses("wireguard")

    lost = {"daemon killed": during(restart), "secret rotated": during(lambda: host.tulle("rotate"))}
    host.nft(BLOCKED)
    uses("sleeve")
    return {**lost, "carrier changed": during(unblock)}


def _manual(hosts: list[Host]) -> Ends:
    """VXLAN over WireGuard with static entries; a container on each host."""
    keys = []
    for host in hosts:
        secret = command(["wg", "genkey"]).stdout
        (host.directory / "manual.key").write_text(secret)
        keys.append(command(["wg", "pubkey"], text=secret).stdout.strip())
        host.ip("link add manual-wg type wireguard", f"address add 10.97.1.{host.number}/24 dev manual-wg")
    made = []
    for host, other, key in zip(hosts, reversed(hosts), reversed(keys), strict=True):
        host.run(
            *f"wg set manual-wg private-key {host.directory}/manual.key listen-port 51820 peer {key}"
            f" allowed-ips 10.97.1.{other.number}/32 endpoint {other.address}:51820".split()
        )
        container = host.container(f"manual{host.number}")
        host.ip(
            f"link set manual-wg mtu {MTU + 50} up",
            f"link add manual mtu {MTU} type bridge",
            f"link add manual-vx mtu {MTU} type vxlan id 77 dstport 4789 remote 10.97.1.{other.number}"
            f" local 10.97.1.{host.number}",
            "link set manual-vx master manual up",
            f"link add manual-c mtu {MTU} type veth peer name eth0 mtu {MTU} netns {container.name}",
            "link set manual-c master manual up",
            "link set manual up",
        )
        container.ip(f"address add 10.77.0.{host.number}/24 dev eth0", "link set eth0 up")
        made.append(container)
    address = IPv4Address("10.77.0.0") + hosts[1].number
    wait_until(lambda: made[0].pings(address), 30, "the manual network works")
    return Ends(made[0], made[1], address)


def _in_guest() -> dict[str, Any]:
    """The same in a guest with Debian's kernel."""
    settings = [f"LAB_SLOWNESS={SLOWNESS}", f"MINUTES={MINUTES}"]
    bench = [sys.executable, "-m", "bench.wireguard"]
    guest = [ROOT / "scripts" / "kernel", "bookworm", "env", *settings, *bench]
    done = subprocess.run(
        guest,
        cwd=ROOT,
        env=os.environ | {"TIMEOUT": GUEST_SECONDS},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return dict(json.loads(done.stdout.splitlines()[-1]))


def _lines(result: dict[str, Any]) -> list[tuple[str, str, str, bool]]:
    lines = []
    path = "WireGuard in the kernel" if result["jit"] else "WireGuard in a kernel that interprets eBPF"
    for name, found in result["figures"].items():
        least = name.endswith("Gbit/s")
        ratio = found["ratio"]
        what = (
            f"{path}, {name}, against a manual one ({found['runs']} runs,"
            f" quartiles {found['spread']:.2f} apart)"
        )
        goal = "at least 0.9" if least else "at most 1.1"
        lines.append((what, f"{ratio:.2f}", goal, ratio >= 0.9 if least else ratio <= 1.1))
    for name, lost in result["lost"].items():
        limit = 1 if name == "carrier changed" else 0
        lines.append(
            (f"WireGuard in the kernel, pings lost: {name}", str(lost), f"at most {limit}", lost <= limit)
        )
    return lines


if __name__ == "__main__":
    print(json.dumps(measure()))
