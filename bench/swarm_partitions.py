"""Which Docker commands succeed during partitions, with a swarm's overlay and with tulle.

The three engines are the swarm's managers. Each creates a network, runs a container on an existing network,
pings it by name from another container of the same host, and removes it. Both systems work concurrently.
"""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.results import NO_PARTITION
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import NETWORKS, swarm_with_tulle
from lab.engines import Engine
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

TIMEOUT = 40
"""Seconds after which a command has failed. The engine itself gives up after 20."""
SITUATIONS = {
    NO_PARTITION: ((1, 2, 3),),
    "one manager cut off": ((1, 2), (3,)),
    "every manager by itself": ((1,), (2,), (3,)),
}
rivals = docker_version


def is_timed() -> bool:
    """It only counts, and the control without a partition shows whether the machine was too busy."""
    return False


def run() -> dict[str, dict[str, dict[str, int]]]:
    """By situation and system, how many commands were tried and how many succeeded."""
    use_newest_docker()
    counts = {}
    with Lab(mode=Mode.BARE) as lab, ThreadPoolExecutor(6) as pool:
        engines = swarm_with_tulle(lab, 3)
        for engine in engines:
            for system, network in NETWORKS.items():
                engine.run(f"{system}-client", options=["--network", network])
        for turn, (situation, sides) in enumerate(SITUATIONS.items()):
            lab.heal()
            for engine in engines:
                wait_until(partial(_succeeds, engine, "node ls"), 60, "the swarm has a leader")
            lab.partition(*[[engines[number - 1].host for number in side] for side in sides])
            jobs = {system: pool.map(partial(_work, system, turn), engines) for system in NETWORKS}
            counts[situation] = {}
            for system, by_engine in jobs.items():
                outcomes = [outcome for of_engine in by_engine for outcome in of_engine]
                counts[situation][system] = {"succeeded": sum(outcomes), "tried": len(outcomes)}
    return counts


def _work(system: str, turn: int, engine: Engine) -> list[bool]:
    name = f"p{turn}-{system}-{engine.host.number}"
    driver = {
        "rival": "overlay --attachable",
        "tulle": f"tulle --ipam-driver tulle --subnet 10.44.{10 * turn + engine.host.number}.0/24",
    }
    commands = (
        f"network create --driver {driver[system]} {name}-net",
        f"run --detach --name {name} --network {NETWORKS[system]} {engine.image} sleep infinity",
        f"exec {system}-client ping -c 1 -W 2 {name}",
        f"rm --force {name}",
    )
    return [_succeeds(engine, command) for command in commands]


def _succeeds(engine: Engine, command: str) -> bool:
    try:
        return engine.docker(*command.split(), check=False, timeout=TIMEOUT).returncode == 0
    except subprocess.TimeoutExpired:
        return False
