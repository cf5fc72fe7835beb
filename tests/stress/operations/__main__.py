"""Plays random histories until the time is over. One that fails is shrunk, and kept as a test."""

import argparse
import itertools
import random
import sys
import time
from pathlib import Path

from lab import Lab, engines
from stress.operations.history import ALL_VARIANTS, History
from stress.operations.runs import keep_shrunk, play_random, replay


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m stress.operations", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the first history")
    parser.add_argument("--steps", type=int, default=60, help="in each history")
    parser.add_argument("--shrink-minutes", type=float, default=20, help="for each finding; 0: none")
    parser.add_argument("--total-steps", type=int, default=sys.maxsize, help="end after so many steps")
    parser.add_argument(
        "--variant", action="append", default=[], choices=ALL_VARIANTS, help="of all histories"
    )
    parser.add_argument("--keep-going", action="store_true", help="continue a history after a finding")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="play only this history")
    options = parser.parse_args()
    if reason := engines.missing():
        parser.error(reason)
    Lab.save_cpu()
    if options.replay:
        try:
            history = History.parse(options.replay.read_text())
        except (OSError, ValueError) as error:
            parser.error(str(error))
        return int(replay(options.replay.stem, history, options.keep_going) is not None)

    deadline, seeds = time.monotonic() + 60 * options.minutes, itertools.count(options.seed)
    steps, failures = 0, []
    while time.monotonic() < deadline and steps < options.total_steps:
        seed = next(seeds)
        length = min(options.steps, options.total_steps - steps)
        history, finding = play_random(seed, length, deadline, options.variant, options.keep_going)
        steps += len(history.steps)
        if finding:
            failures.append((f"seed-{seed}", history, finding))
        print(f"so far: {len(failures)} findings in {steps} steps", flush=True)
    for failure in failures if options.shrink_minutes else ():
        keep_shrunk(*failure, options.shrink_minutes)
    print(f"operations: {len(failures)} findings in {steps} steps, seeds {options.seed} to {next(seeds) - 1}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
