"""Encrypted traffic between two containers, beside WireGuard set up by hand. ``paths.py`` has the method.

All paths use the same two hosts, wire and MTU. Where the kernel has no WireGuard, an emulated guest with
Debian 13's kernel and one CPU runs this (``scripts/kernel``). Its clock counts instructions, because the
speed of emulation varies more than the paths differ. Elsewhere, WireGuard encrypts on all CPUs.

``python -m bench.wireguard`` prints the results without saving them.
"""

import json
import os
import platform
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench import paths
from bench.paths import Ends, Load
from lab.host import Host
from lab.lab import Lab
from lab.namespace import run as command
from lab.wait import wait_until
from tulle.host.wireguard.device import is_available
from tulle.mtu import DEFAULT_MTU as MTU

ROOT = Path(__file__).resolve().parent.parent
ROUNDS, MILLISECONDS = 21, 400
IN_GUEST = {"ROUNDS": "7", "MILLISECONDS": "100"}
BASELINE = "VXLAN with a bridge over WireGuard"
PASSWORD = ("--password", "a long and rather random secret 4711")
JIT = Path("/proc/sys/net/core/bpf_jit_enable")


def run() -> dict[str, Any]:
    """``figures``: tulle's ratios with their spread. ``paths``: the ratios of all paths."""
    with tempfile.TemporaryDirectory() as directory:
        program = paths.compile_load(Path(directory))
        return (
            measure(program) if is_available() else in_guest("bench.wireguard", program) | {"emulated": True}
        )


def measure(program: Path) -> dict[str, Any]:
    """In this kernel."""
    with Lab() as lab:
        first, second = hosts = lab.cluster(2, *PASSWORD)
        _manual_wireguard(hosts)
        for host in hosts:
            paths.like_a_docker_host(host)
        compared = {
            "host to host over WireGuard": Ends(first, second, "10.76.0.2"),
            "routed over WireGuard": paths.routed(first, second, "10.76.0"),
            BASELINE: paths.bridged_vxlan(first, second, "10.76.0"),
            "tulle": paths.through_tulle(first, second, "direct"),
        }
        wait_until(lambda: _uses_fast_wireguard(first), 60, "the fast path over WireGuard")
        load = Load(program, ROUNDS, MILLISECONDS, real_time=False)
        load.serve(compared)
        rates = load.rates(compared)
    return {
        "figures": {name: paths.compared(by_path, "tulle", BASELINE) for name, by_path in rates.items()},
        "paths": paths.ratios(rates, BASELINE),
        "jit": JIT.exists() and JIT.read_text().strip() != "0",
        "kernel": platform.release().split("+")[0].split("-")[0],
        "emulated": False,
    }


def _uses_fast_wireguard(host: Host) -> bool:
    connections = host.view("connections")
    return " wireguard " in connections and "fast-path=on" in connections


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


def in_guest(module: str, *arguments: Path, **settings: str) -> Any:
    """The JSON that a module prints in the guest. ``settings`` are for ``scripts/kernel``."""
    effort = [f"{name}={os.environ.get(name, default)}" for name, default in IN_GUEST.items()]
    bench = ["env", "LAB_SLOWNESS=10", *effort, sys.executable, "-m", module, *arguments]
    done = subprocess.run(
        [ROOT / "scripts" / "kernel", "trixie", *bench],
        cwd=ROOT,
        env=os.environ | {"CPUS": "1", "CLOCK": "instructions", "TIMEOUT": "1500"} | settings,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if done.returncode:
        sys.exit(f"the measurement in the guest failed:\n{done.stdout}")
    return json.loads(done.stdout.splitlines()[-1])


if __name__ == "__main__":
    print(json.dumps(measure(Path(sys.argv[1])) if sys.argv[1:] else run()))
