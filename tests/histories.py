"""``make test-histories``: checks the manual's promises in random histories of simulated clusters."""

import argparse
import itertools
import math
import random
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from tulle.sim.ephemeral_histories import EphemeralHistory, ephemeral_history
from tulle.sim.histories import History, random_history
from tulle.sim.plan import Step
from tulle.sim.promises import Violation
from tulle.sim.shrink import drop_steps
from tulle.sim.world import World


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="the first seed; default: a random seed")
    parser.add_argument("--minutes", type=float, default=0, help="default: one history")
    parser.add_argument("--steps", type=int, nargs="*", help="replay only the steps with these numbers")
    parser.add_argument("--log", action="store_true", help="print the logs of all daemons")
    parser.add_argument("--shrink", type=float, default=60, metavar="SECONDS", help="for each failure")
    parser.add_argument(
        "--max-cost", type=float, default=math.inf, help="skip histories with more host-seconds"
    )
    parser.add_argument("--ephemeral", action="store_true", help="most hosts are ephemeral")
    options = parser.parse_args()
    first_seed = random.SystemRandom().randrange(10**9) if options.seed is None else options.seed
    until = time.monotonic() + 60 * options.minutes
    results: Counter[str] = Counter()
    for seed in itertools.count(first_seed):
        history = whole = ephemeral_history(seed) if options.ephemeral else random_history(seed)
        if whole.settings.hosts * whole.end > options.max_cost:
            continue
        if options.steps is not None:
            history = replace(whole, steps=[whole.steps[number] for number in options.steps])
        world = history.new_world(options.log)
        failure = play(history, world)
        results[kind_of(failure) or "passed"] += 1
        for line in world.log.lines:
            print(line)
        print(f"seed {seed}, {summary(history)}, {world.clock.mono:g} s: {failure or 'passed'}", flush=True)
        if failure:
            seconds = options.shrink if options.steps is None else 0
            print(explanation(whole, shortest(history, failure, world.clock.mono, seconds)), flush=True)
        if time.monotonic() >= until:
            break
    print("histories:", ", ".join(f"{count} {kind}" for kind, count in results.most_common()))
    return int(results["passed"] != results.total())


def play(history: History, world: World, until: float = math.inf) -> str:
    """The violation or the internal error; empty if there is none."""
    try:
        history.play(world, until)
    except Violation as violation:
        return str(violation)
    except Exception as error:
        return f"{type(error).__name__}: {traceback.format_exc()}"
    return ""


def kind_of(failure: str) -> str:
    return failure.partition(":")[0]


def shortest(history: History, failure: str, failed_at: float, seconds: float) -> list[Step]:
    """The fewest steps found in this time that break the same promise."""
    deadline = time.monotonic() + seconds

    def still_fails(steps: Sequence[Step]) -> bool:
        shorter = replace(history, steps=steps)
        return kind_of(play(shorter, shorter.new_world(), failed_at + 5)) == kind_of(failure)

    played = [step for step in history.steps if step.at <= failed_at]
    return drop_steps(played, still_fails, lambda: time.monotonic() < deadline)


def summary(history: History) -> str:
    settings = history.settings
    encrypted = "wireguard" if settings.wireguard else "sleeve"
    mesh = "partial" if settings.hosts > settings.full_mesh_limit else "full"
    return f"{settings.hosts} hosts, {mesh} mesh, {encrypted if settings.password else 'fastdp'}"


def explanation(history: History, steps: Sequence[Step]) -> str:
    numbers = " ".join(str(history.steps.index(step)) for step in steps)
    lines = [
        f"site {site.hosts} in {site.subnet}, {site.kind.name.lower() if site.kind else 'no'} NAT"
        for site in history.settings.sites
    ]
    lines += [*map(str, steps), f"{history.end:9.3f} s  all failures end"]
    flags = "--log --ephemeral" if isinstance(history, EphemeralHistory) else "--log"
    lines.append(
        f"replay: .venv/bin/python tests/histories.py {flags} --seed {history.seed} --steps {numbers}"
    )
    return "\n".join(f"    {line}" for line in lines)


if __name__ == "__main__":
    sys.exit(main())
