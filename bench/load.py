"""Compares data paths with the TCP client and server of ``load.c``.

Both share one CPU, so on a kernel path each rate is the inverse of the CPU time of the whole path, on all
hosts. The paths take turns.
"""

import os
import statistics
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.interleave import in_turns, median_ratio
from lab.namespace import Namespace
from lab.namespace import run as command
from lab.wait import wait_until

PORT = 7100
"""The server's port, as in ``load.c``."""
MEASURES = "stream", "round_trips", "connections"

Comparison = dict[str, dict[str, float]]
"""By measure, the result of ``summarize``."""


class Ends(NamedTuple):
    """``address``: where the client reaches the server."""

    client: Namespace
    server: Namespace
    address: str


def compile_program(name: str, directory: Path) -> Path:
    command(["clang", "-O2", "-o", directory / name, Path(__file__).with_name(f"{name}.c")])
    return directory / name


def compile_load(directory: Path) -> Path:
    return compile_program("load", directory)


def on_one_cpu(real_time: bool = True) -> tuple[str, ...]:
    """The prefix that runs a command on the CPU that all clients and servers share.

    At ``real_time`` priority, other work on the machine hardly changes the rates. It would starve the threads
    and daemons that encrypt.
    """
    priority = ("chrt", "--fifo", "1") if real_time else ()
    return "taskset", "-c", str(max(os.sched_getaffinity(0))), *priority


class Load:
    """Starts the servers, and waits until each path works. ``real_time``: see ``on_one_cpu``."""

    def __init__(
        self, program: Path, rounds: int, milliseconds: int, paths: Mapping[str, Ends], real_time: bool = True
    ) -> None:
        self._command = (*on_one_cpu(real_time), str(program))
        self._rounds, self._milliseconds, self._paths = rounds, milliseconds, paths
        for server in {ends.server for ends in paths.values()}:
            server.start(*self._command, "serve")
        for name in paths:
            wait_until(
                partial(self.rate, name, "round_trips", milliseconds=100), 60, f"the path {name} works"
            )

    def against_each_rival(self, measures: Sequence[str] = MEASURES) -> dict[str, Comparison]:
        """Compares the path "tulle" with each other path."""
        return self.compare({rival: ("tulle", rival) for rival in self._paths if rival != "tulle"}, measures)

    def compare(
        self, cases: Mapping[str, tuple[str, str]], measures: Sequence[str] = MEASURES
    ) -> dict[str, Comparison]:
        """For each case, compares its first path with its second."""
        rates = {
            measure: in_turns({name: partial(self.rate, name, measure) for name in self._paths}, self._rounds)
            for measure in measures
        }
        return {
            case: {measure: summarize(by_path[path], by_path[baseline]) for measure, by_path in rates.items()}
            for case, (path, baseline) in cases.items()
        }

    def rate(self, path: str, measure: str, *congestion_control: str, milliseconds: int = 0) -> float:
        """One turn. Megabytes, round trips or connections per second."""
        ends, duration = self._paths[path], str(milliseconds or self._milliseconds)
        done = ends.client.run(*self._command, measure, ends.address, duration, *congestion_control)
        return float(done.stdout)


class VerboseLoad(Load):
    """Prints each turn, so that a slow run can be told from a stuck one."""

    def rate(self, path: str, measure: str, *congestion_control: str, milliseconds: int = 0) -> float:
        rate = super().rate(path, measure, *congestion_control, milliseconds=milliseconds)
        print(f"{path}, {measure}: {rate:.1f}")
        return rate


def summarize(ours: Sequence[float], theirs: Sequence[float], digits: int = 3) -> dict[str, float]:
    """The medians of the ratios within each round, and of both sides' figures."""
    medians = {"tulle": statistics.median(ours), "rival": statistics.median(theirs)}
    rounded = {side: round(value, digits) for side, value in medians.items()}
    return {"ratio": median_ratio(ours, theirs)} | rounded
