"""How long ``project up``, ``project ls`` and ``project move`` take, at the usual size and at ten times that.

The rivals are what users type without these commands, on the same tulle network: ``docker compose up -d``,
``docker compose ps``, and ``tar`` over SSH. All run on two Debian 13 hosts with that release's Docker and
Compose. Every fourth service has a volume. ``project_move`` measures a volume with a few large files.
"""

import time
from functools import partial
from typing import Any

from bench import shop
from bench.effort import effort
from bench.interleave import in_turns
from bench.load import summarize
from lab import Lab, Mode
from lab.debian import Debian

SIZES = effort(((4, 2_000), (40, 20_000)), ((2, 20), (5, 200)))
"""The numbers of services, and of files in the volume that moves."""
FILE_BYTES = 100_000
ROUNDS, QUICK_ROUNDS = effort((3, 7), (1, 1))
_UP = {"tulle": "tulle project up", "rival": "docker compose up -d"}
_LISTING = {"tulle": "tulle project ls", "rival": "docker compose ps"}


def run() -> list[dict[str, Any]]:
    with Lab(mode=Mode.README) as lab:
        source, target = shop.cluster(lab)
        return [_measure(source, target, *size) for size in SIZES]


def _measure(source: Debian, target: Debian, services: int, files: int) -> dict[str, Any]:
    shop.write_project([source, target], services)
    source.sh("cd ~/shop; tulle project up")
    shop.fill(source, files, FILE_BYTES)
    seconds = {
        "start": _compare(source, _UP, ROUNDS, preparation="docker compose down"),
        "unchanged": _compare(source, _UP, QUICK_ROUNDS),
        "listing": _compare(source, _LISTING, QUICK_ROUNDS),
        "move": summarize(*shop.downtimes(source, target, ROUNDS)),
    }
    source.sh("cd ~/shop; docker compose down --volumes")
    figures = {"services": services, "files": files, "megabytes": files * FILE_BYTES // 10**6, **seconds}
    print(f"bench: {figures}", flush=True)
    return figures


def _compare(host: Debian, commands: dict[str, str], rounds: int, preparation: str = "") -> dict[str, float]:
    def seconds(command: str) -> float:
        host.sh(f"cd ~/shop; {preparation}")
        time.sleep(0.5)  # the daemon finishes its work
        began = time.perf_counter()
        host.sh(f"cd ~/shop; {command}")
        return time.perf_counter() - began

    found = in_turns({name: partial(seconds, command) for name, command in commands.items()}, rounds)
    return summarize(found["tulle"], found["rival"])
