"""Encrypted traffic between containers with kernel WireGuard, against WireGuard set up by hand.

All paths use the same two hosts, wire and MTU. If the kernel has no WireGuard, this runs in ``bench.guest``.
"""

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench import guest, paths
from bench.effort import effort
from bench.load import Ends, VerboseLoad, compile_load
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.namespace import run as command
from lab.wait import wait_until
from tulle.host.wireguard.device import is_available
from tulle.mtu import DEFAULT_MTU as MTU

ROUNDS, MILLISECONDS = effort(9, 2), 100


def is_timed() -> bool:
    """Other work does not change the clock of the guest."""
    return is_available()


def run() -> dict[str, Any]:
    """tulle's ratios to ``routed`` containers and to the ``hosts`` themselves, and the kernel's version."""
    with tempfile.TemporaryDirectory() as directory:
        program = compile_load(Path(directory))
        if is_available():
            return _measure(program) | {"emulated": False}
        return guest.measure_in_guest("bench.wireguard", program) | {"emulated": True}


def _measure(program: Path) -> dict[str, Any]:
    with Lab(mode=Mode.README) as lab:
        first, second = hosts = lab.cluster(2, *paths.PASSWORD)
        _manual_wireguard(hosts)
        for host in hosts:
            paths.like_a_docker_host(host)
        compared = {
            "hosts": Ends(first, second, "10.76.0.2"),
            "routed": paths.routed(first, second, "10.76.0"),
            "tulle": paths.through_tulle(first, second, "direct"),
        }
        wait_until(
            lambda: _uses_fast_wireguard(first), 60, "the fast path over WireGuard", guest.POLL_INTERVAL
        )
        ratios = VerboseLoad(program, ROUNDS, MILLISECONDS, compared, real_time=False).against_each_rival()
    return ratios | {"kernel": guest.kernel_version()}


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


if __name__ == "__main__":
    guest.report(_measure)
