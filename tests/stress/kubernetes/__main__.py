"""``scripts/stress kubernetes-faults``: random steps on a real cluster, each followed by a whole check.

A step is one change, or a fault with up to three changes inside. A connection that is forbidden both before
and after a step must never arrive, not even during the fault. Everything else must be right soon after it.
"""

import argparse
import copy
import random
import sys
import time

from lab import Lab
from lab.distributions import CurrentNode
from lab.kubernetes import Cluster
from stress.kubernetes.checker import Checker, NotRight, Violation
from stress.kubernetes.faults import Faults
from stress.kubernetes.planted_bugs import BUGS, plant
from stress.kubernetes.workload import PATIENCE, Workload

FAULT_SHARE = 0.3
FIRST_PODS, FIRST_POLICIES = 5, 4
PATIENCE_WITH_BUG = 15
"""Seconds. A planted bug never heals, so the full ``PATIENCE`` would only delay the result."""


class CurrentCluster(Cluster):
    node_kind = CurrentNode


def main() -> int:
    """Exit status 1: a check has failed; the steps and the daemons' logs are printed. With ``--bug``:
    the checks have missed it."""
    parser = argparse.ArgumentParser(prog="kubernetes", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--nodes", type=int, help="default: 3, and 2 with --bug")
    parser.add_argument("--families", choices=("4", "46"), default="46")
    parser.add_argument("--proxy", choices=("iptables", "nftables"), default="iptables")
    parser.add_argument("--bug", choices=BUGS, help="plant this bug, which a check must catch")
    options = parser.parse_args()
    print(f"kubernetes: seed {options.seed}, {options.steps} steps", flush=True)
    with Lab(families=options.families) as lab:
        cluster = CurrentCluster(lab, options.nodes or (2 if options.bug else 3), options.proxy)
        if options.bug:
            return 0 if catches(cluster, options.bug, options.seed, options.steps) else 1
        try:
            cluster.install_tulle()
            play(cluster, options.seed, options.steps)
        except BaseException:
            print(cluster.tulle_logs(), f"kubernetes: seed {options.seed} went wrong", sep="\n", flush=True)
            raise
    print(f"kubernetes: all {options.steps} steps were right", flush=True)
    return 0


def catches(cluster: Cluster, name: str, seed: int, steps: int) -> bool:
    cluster.kubectl("apply", "-f", "-", text=plant(BUGS[name], cluster.prepare_tulle(), cluster.directory))
    cluster.wait_tulle()
    try:
        play(cluster, seed, steps, PATIENCE_WITH_BUG)
    except (NotRight, Violation) as error:
        is_caught = BUGS[name].finding in str(error)
        print(f"kubernetes: {name} {'was caught' if is_caught else 'had an unexpected effect'}: {error}")
        return is_caught
    print(f"kubernetes: {name} has survived")
    return False


def play(cluster: Cluster, seed: int, steps: int, patience: float = PATIENCE) -> None:
    rng = random.Random(seed)
    workload = Workload(cluster, rng)
    faults, checker = Faults(workload, rng), Checker(workload, random.Random(seed), patience)
    for change in (*[workload.create_namespace] * 2, *[workload.create_pod] * FIRST_PODS):
        change()
    checker.wait_until_right()
    workload.apply_policy(internet_only=True)
    checker.wait_until_right()
    for _ in range(FIRST_POLICIES):  # so that a short run has isolated pods
        workload.apply_policy()
    checker.wait_until_right()
    for number in range(1, steps + 1):
        print(f"step {number}", flush=True)
        began, checker.before = time.monotonic(), copy.deepcopy(workload.objects)
        if rng.random() < FAULT_SHARE:
            with faults.random_fault():
                changes = rng.choice((0, 1, 1, 2, 3))
                for _ in range(changes):
                    workload.random_change(during_fault=True)
                if changes > 1:  # watches may deliver them in any order
                    checker.before = None
                faults.after_changes()
                checker.check_forbidden()
        else:
            workload.random_change()
        checker.wait_until_right()
        print(f"    right after {time.monotonic() - began:.0f} s: {checker.summary}", flush=True)
    checker.before = None
    for namespace in list(workload.objects.namespaces):
        workload.remove_namespace(namespace)
    checker.wait_until_right()  # nothing has leaked


if __name__ == "__main__":
    sys.exit(main())
