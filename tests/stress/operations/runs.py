"""Plays a history in a lab of its own, and keeps what is needed to understand a finding."""

import itertools
import json
import shutil
import time
import traceback
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

from lab import Lab
from stress.operations.cluster import Cluster
from stress.operations.furnished.cluster import FurnishedCluster
from stress.operations.furnished.generator import FurnishedGenerator
from stress.operations.furnished.model import FurnishedModel
from stress.operations.furnished.player import FurnishedPlayer
from stress.operations.generator import Generator
from stress.operations.history import (
    FURNISHED,
    HURRIED,
    INSTALLED,
    KEPT_HISTORIES,
    WITH_OWN_COMMANDS,
    Finding,
    History,
    shrink,
)
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.generator import HurriedGenerator
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.player import HurriedPlayer
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.installed.generator import InstalledGenerator
from stress.operations.installed.model import InstalledModel
from stress.operations.installed.player import InstalledPlayer
from stress.operations.model import Model
from stress.operations.player import Player

LOGS = Path(__file__).parents[3] / "build/operations"


def play_random(
    seed: int, length: int, deadline: float, variants: Collection[str], keep_going: bool = False
) -> tuple[History, Finding | None]:
    """``variants`` apply in addition to the seed's."""
    generators = {INSTALLED: InstalledGenerator, FURNISHED: FurnishedGenerator, HURRIED: HurriedGenerator}
    generator = next((generators[variant] for variant in variants if variant in generators), Generator)

    def steps(model: Model) -> Iterable[str]:
        generated = itertools.islice(generator(model, seed).steps(), length)
        return itertools.takewhile(lambda _: time.monotonic() < deadline, generated)

    all_variants = tuple(dict.fromkeys((*generator.variants_of(seed), *variants)))
    return play(f"seed-{seed}", all_variants, steps, keep_going)


def replay(name: str, history: History, keep_going: bool = False) -> Finding | None:
    return play(name, history.variants, lambda _: history.steps, keep_going)[1]


def create_player(lab: Lab, variants: Collection[str]) -> Player:
    if INSTALLED in variants:
        return InstalledPlayer(InstalledModel(InstalledCluster(lab, variants)))
    if FURNISHED in variants:
        return FurnishedPlayer(FurnishedModel(FurnishedCluster(lab, variants)))
    if HURRIED in variants:
        return HurriedPlayer(HurriedModel(HurriedCluster(lab, variants)))
    return Player(Model(Cluster(lab, variants)))


def play(
    name: str, variants: tuple[str, ...], steps: Callable[[Model], Iterable[str]], keep_going: bool = False
) -> tuple[History, Finding | None]:
    print(f"=== {name}: cluster", *variants, flush=True)
    with Lab() as lab:
        player = create_player(lab, variants)
        player.findings = [] if keep_going else None
        try:
            player.play(steps(player.model))
            if player.findings:
                raise player.findings[0]
        except Exception as error:  # such as a daemon that does not start; a long run must continue
            finding = error if isinstance(error, Finding) else Finding("lab", traceback.format_exc())
            history = History(variants, tuple(player.played))
            print(f"FINDING {finding}\nlogs: {LOGS / name}", flush=True)
            save_logs(player, LOGS / name)
            keep(LOGS / name / "history.txt", history, finding)
            return history, finding
        return History(variants, tuple(player.played)), None


def save_logs(player: Player, directory: Path) -> None:
    save_host_logs(player.cluster, directory)
    (directory / "containers.txt").write_text("\n".join(map(repr, player.model.containers)))


def save_host_logs(cluster: Cluster, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for host, engine in cluster.engines.items():
        for log in (engine.log, engine.host.log):
            shutil.copy(log, directory / f"{host}-{log.name}")
        try:
            report = engine.host.report()
        except (OSError, ValueError) as error:
            report = repr(error)
        (directory / f"{host}-report.json").write_text(json.dumps(report, indent=1))


def keep(file: Path, history: History, finding: Finding) -> None:
    comment = "".join(f"# {line}\n" for line in str(finding).splitlines())
    file.write_text(f"{comment}{history}")
    print(f"kept {len(history.steps)} steps in {file}", flush=True)


def keep_shrunk(name: str, history: History, finding: Finding, minutes: float) -> None:
    deadline = time.monotonic() + 60 * minutes

    def fails(candidate: History) -> bool:
        found = replay(f"{name}-shrinking", candidate) if time.monotonic() < deadline else None
        return found is not None and found.kind == finding.kind

    directory = KEPT_HISTORIES.joinpath(*set(WITH_OWN_COMMANDS).intersection(history.variants))
    for smaller in itertools.chain([history], shrink(history, fails)):
        keep(directory / f"{name}.txt", smaller, finding)
