"""Four daemons over kernel WireGuard, a seed, and faults of the underlay, each checked on the wire."""

import argparse
import os
import random
import time
from collections.abc import Callable

from lab import Lab, machine, wait_until
from lab.released import released_source
from stress.faults.wireguard.faults import FAULTS, Expected
from stress.faults.wireguard.oracle import Oracle
from stress.faults.wireguard.sites import Sites

DURATION = (3.0, 8.0)
"""Seconds for which a fault lasts before it is checked."""
RECOVERY = 40.0
"""Seconds on an idle machine. ``wait_until`` allows more, which covers the backoff after a long fault."""


def main() -> None:
    parser = argparse.ArgumentParser(prog="faults.wireguard", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--faults", type=int, default=100, help="how many")
    parser.add_argument("--only", nargs="+", choices=[fault.__name__ for fault in FAULTS])
    parser.add_argument("--commit", help="test the daemons of this commit")
    options = parser.parse_args()
    if not machine.has_link_kind("wireguard"):
        parser.error("this kernel has no WireGuard; run the command with scripts/wireguard-kernel")
    if options.commit:
        os.environ["PYTHONPATH"] = str(released_source(options.commit))
    else:
        Lab.save_cpu()
    with Lab() as lab:
        try:
            campaign(lab, options.seed, options.faults, options.only)
        except BaseException:
            print(lab.logs())
            print(f"faults: seed {options.seed} failed at a load of {os.getloadavg()[0]:.1f}", flush=True)
            running = [host for host in lab.hosts if host.process is not None and host.process.poll() is None]
            print(*(host.view("connections") for host in running), sep="\n")
            raise
    print(f"faults: {options.faults} faults of seed {options.seed} passed")


def campaign(lab: Lab, seed: int, count: int, only: list[str] | None) -> None:
    """Every kind of fault comes once before any is repeated."""
    rng, family = random.Random(seed), 6 if seed % 2 else 4
    print(f"faults: seed {seed}, the private network has IPv{family}", flush=True)
    sites = Sites(lab, family)
    oracle = Oracle(sites, sites.start())
    meanwhile = {
        Expected.SECRECY: oracle.nothing_has_leaked,
        Expected.ANY_PATH: oracle.traffic_passes,
        Expected.BEST_PATHS: oracle.traffic_takes_the_best_paths,
    }
    _check(oracle.traffic_takes_the_best_paths)
    kinds = [fault for fault in FAULTS if only is None or fault.__name__ in only]
    for number in range(count):
        if number % len(kinds) == 0:
            rng.shuffle(kinds)
        with kinds[number % len(kinds)](sites, rng) as (description, expected):
            print(f"faults: {number + 1}: {description}", flush=True)
            time.sleep(rng.uniform(*DURATION))
            oracle.nothing_has_leaked()
            _check(meanwhile[expected])
        _check(oracle.traffic_takes_the_best_paths)
        oracle.nothing_has_leaked()
        for host in lab.hosts:
            assert "Traceback" not in host.log.read_text(errors="replace"), f"{host.short} logged an error"


def _check(condition: Callable[[], bool]) -> None:
    began, what = time.monotonic(), condition.__name__.replace("_", " ")
    wait_until(condition, RECOVERY, what)
    print(f"faults:    {what} after {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
