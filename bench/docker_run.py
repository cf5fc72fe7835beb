"""The duration of ``docker run --rm IMAGE true`` on a tulle network, against Docker's default bridge and
against the previous release."""

import time
from functools import partial
from typing import Any

from bench.effort import effort
from bench.interleave import in_turns
from bench.load import summarize
from bench.previous import previous_engines
from bench.rivals import docker_version, use_newest_docker
from lab.engines import Engine, joined_engines
from lab.lab import Lab
from lab.mode import Mode

ROUNDS = effort(21, 2)
rivals = docker_version


def run() -> dict[str, Any]:
    use_newest_docker()
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        (engine,) = joined_engines(lab, 1)
        (previous,) = previous_engines(lab, 1)
        variants = {network: partial(_seconds, engine, network) for network in ("tulle", "bridge")}
        variants["previous"] = partial(_seconds, previous, "tulle")
        in_turns(variants, 1)  # warms the caches
        seconds = in_turns(variants, ROUNDS)
    against_previous = summarize(seconds["tulle"], seconds["previous"])
    return summarize(seconds["tulle"], seconds["bridge"]) | {"against_previous": against_previous}


def _seconds(engine: Engine, network: str) -> float:
    began = time.perf_counter()
    engine.docker("run", "--rm", "--network", network, engine.image, "true")
    return time.perf_counter() - began
