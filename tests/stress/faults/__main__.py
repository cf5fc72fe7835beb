"""``scripts/stress faults``: seven daemons, a seed, and minutes of faults, each followed by a whole check."""

import argparse
import random
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack

from lab import Lab, Mode
from stress.faults.checker import Checker
from stress.faults.cluster import Cluster
from stress.faults.faults import FAULTS, SEPARATING, Fault, LostState
from stress.faults.relay_secrecy import check_relays
from stress.faults.remedies import follow_remedies
from stress.faults.site_outage import cut_off_site

DAEMONS = 7
SITE_OUTAGE_EVERY, RELAY_CHECK_EVERY = 4, 8
"""Rounds."""
MAX_AT_ONCE = 3
ROUND = (3.0, 9.0)
"""Seconds that faults last."""


def main() -> int:
    """Exit status 1: something was lost, doubled or wrong; the seed and what happened are printed."""
    parser = argparse.ArgumentParser(prog="faults", description=__doc__)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--password", default=None, help="empty: none; left out: half of the time with one")
    parser.add_argument("--mesh", choices=("partial", "full"), default="partial")
    parser.add_argument(
        "--remedies", nargs="*", metavar="FAULT", help="instead, plant these or all faults, and obey `status`"
    )
    options = parser.parse_args()
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(10**6)
    passwords = ["", "between-us"] if options.password is None else [options.password]
    if options.remedies is not None:
        kinds = [kind for kind in FAULTS if kind.__name__ in options.remedies or not options.remedies]
        return check_remedies(seed, kinds, passwords[-1], options.mesh)
    return max(
        [campaign(seed, options.minutes / len(passwords), password, options.mesh) for password in passwords]
    )


def check_remedies(seed: int, kinds: Sequence[type], password: str, mesh: str) -> int:
    """Each kind of fault once, alone."""
    rng = random.Random(seed)
    print(f"faults: seed {seed}, {len(kinds)} faults and their remedies", flush=True)
    with Lab(mode=Mode.BARE) as lab, ExitStack() as cleanup:
        cluster = Cluster(lab, rng, DAEMONS, password, is_partial_mesh=mesh == "partial")
        cluster.start()
        checker = Checker(cluster, cleanup)
        for kind in kinds:
            began = time.monotonic()
            follow_remedies(cluster, kind, rng)
            checker.check(began if kind in SEPARATING else None)
    return 0 if kinds else 1


def campaign(seed: int, minutes: float, password: str, mesh: str) -> int:
    """One cluster, from its start to its end."""
    rng = random.Random(seed)
    print(
        f"faults: seed {seed}, {minutes:g} minutes, {mesh} mesh, {'a' if password else 'no'} password",
        flush=True,
    )
    with Lab(mode=Mode.BARE) as lab, ExitStack() as cleanup:
        cluster = Cluster(lab, rng, DAEMONS, password, is_partial_mesh=mesh == "partial")
        rounds = 0
        try:
            cluster.start()
            checker = Checker(cluster, cleanup)
            checker.check()
            until = time.monotonic() + minutes * 60
            while time.monotonic() < until:
                rounds += 1
                if rounds % SITE_OUTAGE_EVERY == 1:
                    cut_off_site(cluster, checker, rng)
                    continue
                if password and rounds % RELAY_CHECK_EVERY == 2:
                    check_relays(cluster, checker, rng)
                    continue
                began = time.monotonic()
                played = play(cluster, rng)
                checker.check(began if any(isinstance(fault, SEPARATING) for fault in played) else None)
        except BaseException:
            print(lab.logs(), f"faults: round {rounds} of seed {seed} went wrong", sep="\n", flush=True)
            raise
    if rounds == 0:
        print("faults: nothing was tested; give it more --minutes", flush=True)
        return 1
    print(f"faults: {rounds} rounds without a loss; slowest heal {checker.slowest:.1f} s", flush=True)
    return 0


def play(cluster: Cluster, rng: random.Random) -> list[Fault]:
    """Some faults at once, with containers coming and going meanwhile; then all faults end."""
    chosen = [kind(cluster, rng) for kind in rng.sample(FAULTS, rng.randint(1, MAX_AT_ONCE))]
    # A daemon that is killed before it has written its state again starts as a new host, as it should.
    lost = {fault.host for fault in chosen if isinstance(fault, LostState)}
    chosen = [one for one in chosen if isinstance(one, LostState) or getattr(one, "host", None) not in lost]
    print("faults:", "; ".join(map(str, chosen)), flush=True)
    until = time.monotonic() + rng.uniform(*ROUND)
    try:
        for fault in chosen:
            fault.begin()
        while time.monotonic() < until:
            cluster.use()
    finally:
        for fault in reversed(chosen):
            fault.end()
    return chosen


if __name__ == "__main__":
    sys.exit(main())
