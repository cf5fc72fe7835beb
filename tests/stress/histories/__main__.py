"""``scripts/stress histories``: checks the manual's promises in random histories of simulated clusters.

Each cluster is formed once, in a worker process. A fork of that process plays each schedule.
"""

import argparse
import gc
import itertools
import math
import multiprocessing
import os
import random
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from stress.histories.ephemeral_histories import EphemeralHistory, ephemeral_history
from stress.histories.monitor import Monitor
from stress.histories.old_histories import old_history
from stress.histories.random_histories import (
    History,
    form_cluster,
    random_history,
    relay_history,
    wan_history,
)
from tulle.sim.plan import Step
from tulle.sim.promises import Violation
from tulle.sim.shrink import drop_steps
from tulle.sim.world import World

KINDS = {"ephemeral": ephemeral_history, "old": old_history, "relays": relay_history, "wan": wan_history}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m stress.histories", description=__doc__)
    parser.add_argument("--seed", type=int, nargs="+", help="default: a random seed")
    parser.add_argument("--minutes", type=float, default=0, help="continue with the following seeds")
    parser.add_argument("--count", type=int, default=0, help="the same, up to so many histories")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="default: one for each CPU")
    parser.add_argument("--steps", type=int, nargs="*", help="replay only the steps with these numbers")
    parser.add_argument("--log", action="store_true", help="print the logs of all daemons")
    parser.add_argument("--shrink", type=float, default=60, metavar="SECONDS", help="for each failure")
    parser.add_argument(
        "--max-cost", type=float, default=math.inf, help="skip histories with more host-seconds"
    )
    add_kind = partial(parser.add_mutually_exclusive_group().add_argument, action="store_const", dest="kind")
    add_kind("--ephemeral", const="ephemeral", help="most hosts are ephemeral")
    add_kind("--old", const="old", help="the cluster is five years old")
    add_kind("--relays", const="relays", help="two hosts need a kernel relay")
    add_kind("--wan", const="wan", help="all paths have delay and loss")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    gc.set_threshold(200_000)  # with the default, collections take a tenth of the time
    deadline = time.monotonic() + (60 * options.minutes or math.inf)
    results: Counter[str] = Counter()
    with multiprocessing.get_context("fork").Pool(options.jobs, maxtasksperchild=1) as workers:
        for kinds in workers.imap_unordered(partial(play_cluster, options, deadline), by_cluster(options)):
            results.update(kinds)
    print("histories:", ", ".join(f"{count} {kind}" for kind, count in results.most_common()))
    return int(results["passed"] != results.total())


def by_cluster(options: argparse.Namespace) -> Iterator[list[History]]:
    seeds = options.seed or [random.SystemRandom().randrange(10**9)]
    count = options.count or round(options.minutes * options.jobs * 60)  # none takes less than a second
    histories = map(KINDS.get(options.kind, random_history), itertools.count(seeds[0]) if count else seeds)
    affordable = (history for history in histories if history.cost <= options.max_cost)
    for _, group in itertools.groupby(
        itertools.islice(affordable, count or None), lambda history: (history.cluster_seed, history.settings)
    ):
        yield list(group)


def play_cluster(options: argparse.Namespace, deadline: float, histories: Sequence[History]) -> list[str]:
    """The result of each history that begins before the deadline."""
    player, results = Player(histories[0], options.log), []
    for whole in itertools.takewhile(lambda _: time.monotonic() < deadline, histories):
        history = whole
        if options.steps is not None:
            history = replace(whole, steps=[whole.steps[number] for number in options.steps])
        ended_at, failure = player.play(history)
        results.append(kind_of(failure) or "passed")
        report = f"seed {history.seed}, {summary(history)}, {ended_at:g} s: {failure or 'passed'}"
        if failure:
            seconds = options.shrink if options.steps is None else 0
            steps = shortest(player, history, failure, ended_at, seconds)
            report += "\n" + explanation(whole, steps, options.kind)
        print(report, flush=True)
    return results


class Player:
    """Plays histories that have the cluster of ``first``."""

    def __init__(self, first: History, logged: bool) -> None:
        self._first = first
        self._world = first.new_world(logged)
        self._monitor: Monitor | None = None

    def play(self, history: History, until: float = math.inf) -> tuple[float, str]:
        """The time at the end, and the violation or the internal error, if any."""
        if isinstance(history, EphemeralHistory):
            return in_fork(self._world, partial(history.play, self._world, until))
        if self._monitor is None and (failure := failure_of(self._form_cluster)):
            failed_at, self._world = self._world.clock.elapsed, self._first.new_world()
            return failed_at, failure
        return in_fork(self._world, partial(history.play_steps, self._world, self._monitor, until))

    def _form_cluster(self) -> None:
        self._monitor = form_cluster(self._world, self._first.newcomers)
        gc.freeze()  # otherwise each fork copies all memory at its first collection


def in_fork(world: World, play: Callable[[], None]) -> tuple[float, str]:
    reader, writer = multiprocessing.Pipe(duplex=False)
    if (child := os.fork()) == 0:
        try:
            failure = failure_of(play)
            print("".join(f"{line}\n" for line in world.log.lines), end="", flush=True)
            writer.send((world.clock.elapsed, failure))
        finally:
            os._exit(0)
    writer.close()
    with reader:
        result = reader.recv()
    os.waitpid(child, 0)
    return result


def failure_of(play: Callable[[], None]) -> str:
    try:
        play()
    except Violation as violation:
        return str(violation)
    except Exception as error:
        return f"{type(error).__name__}: {traceback.format_exc()}"
    return ""


def kind_of(failure: str) -> str:
    return failure.partition(":")[0]


def shortest(player: Player, history: History, failure: str, failed_at: float, seconds: float) -> list[Step]:
    """The fewest steps found in this time that break the same promise."""
    deadline = time.monotonic() + seconds

    def still_fails(steps: Sequence[Step]) -> bool:
        return kind_of(player.play(replace(history, steps=steps), failed_at + 5)[1]) == kind_of(failure)

    played = [step for step in history.steps if step.at <= failed_at]
    return drop_steps(played, still_fails, lambda: time.monotonic() < deadline)


def summary(history: History) -> str:
    settings = history.settings
    encrypted = "wireguard" if settings.wireguard else "sleeve"
    mesh = "partial" if settings.hosts > settings.full_mesh_limit else "full"
    return f"{settings.hosts} hosts, {mesh} mesh, {encrypted if settings.password else 'fastdp'}"


def explanation(history: History, steps: Sequence[Step], kind: str | None) -> str:
    numbers = " ".join(str(number) for number, step in enumerate(history.steps) if step in steps)
    lines = [
        f"site {site.hosts} in {site.subnet}, {site.kind.name.lower() if site.kind else 'no'} NAT"
        for site in history.settings.sites
    ]
    lines += [*map(str, steps), f"{history.end:9.3f} s  all failures end"]
    flags = f"--log --{kind}" if kind else "--log"
    lines.append(
        "replay: PYTHONPATH=tests .venv/bin/python -m stress.histories "
        f"{flags} --seed {history.seed} --steps {numbers}"
    )
    return "\n".join(f"    {line}" for line in lines)


if __name__ == "__main__":
    sys.exit(main())
