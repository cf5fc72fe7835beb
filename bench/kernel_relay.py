"""Traffic through a kernel relay, against Nebula's relay, the relayed ``sleeve`` and a direct path.

If the kernel has no WireGuard, this runs in the emulated guest of ``bench.guest``. Its CPU has no AES
instructions, so Nebula uses WireGuard's cipher there.
"""

import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from bench import guest, paths
from bench.effort import effort
from bench.load import Ends, VerboseLoad, compile_load
from bench.relay import rivals, through_nebula
from bench.rivals import use_newest_nebula
from bench.wire import segment_packets
from bench.wireguard import is_timed
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until
from tulle.host.wireguard.device import is_available

__all__ = ["is_timed", "rivals", "run"]

ROUNDS, MILLISECONDS = effort(3, 2), 200


def run() -> dict[str, Any]:
    """tulle's ratios to each other path, and the kernel's version."""
    use_newest_nebula()
    with tempfile.TemporaryDirectory() as directory:
        program = compile_load(Path(directory))
        if is_available():
            return _measure(program, "aes") | {"emulated": False}
        return guest.measure_in_guest("bench.kernel_relay", program) | {"emulated": True}


def _measure(program: Path, cipher: str) -> dict[str, Any]:
    with Lab(mode=Mode.README) as lab:
        relay, near, far, sleeve_only = lab.make_hosts(4)
        lab.partition([near], [far], [sleeve_only])
        for host, arguments in (
            (relay, ()),
            (near, (relay,)),
            (far, (relay,)),
            (sleeve_only, ("--no-discovery", relay)),  # which turns kernel relays off
        ):
            host.launch(*arguments)
            print(f"the daemon of {host.short} is ready")
        compared = {
            "tulle": paths.through_tulle(near, far, "kernel"),
            "sleeve": paths.through_tulle(near, sleeve_only, "sleeve"),
            "direct": paths.through_tulle(near, relay, "direct"),
            "nebula": through_nebula(relay, near, far, cipher),
        }
        segment_packets(lab)
        print("the containers are attached")
        for host in (near, far):
            is_relayed = partial(_uses_kernel_relay, host, compared["tulle"])
            wait_until(is_relayed, 60, "the kernel relay", guest.POLL_INTERVAL)
            print(f"{host.short} uses the kernel relay")
        ratios = VerboseLoad(program, ROUNDS, MILLISECONDS, compared, real_time=False).against_each_rival()
    return ratios | {"kernel": guest.kernel_version()}


def _uses_kernel_relay(host: Host, ends: Ends) -> bool:
    """Only traffic opens the path."""
    reported = host.report()["Router"]["Shortcuts"]
    return ends.client.pings(ends.address) and any(
        path["Via"] and path["Attrs"].get("name") == "wireguard" for path in reported
    )


if __name__ == "__main__":
    guest.report(partial(_measure, cipher="chachapoly"))
