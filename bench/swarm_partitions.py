"""Which Docker commands succeed during partitions, with a swarm's overlay and with tulle.

The three engines are the swarm's managers. Each creates a network, runs a container on an existing network,
pings it by name from another container of the same host, removes it, and runs a container on the new network.
Both systems work concurrently. Then the partition ends, and all running containers are checked.
"""

import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from bench.results import NO_PARTITION
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import NETWORKS, swarm_with_tulle
from lab.engines import Engine
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

TIMEOUT = 40
"""Seconds after which a command has failed. The engine itself gives up after 20."""
RECOVERY = 90
"""Seconds after a partition in which all containers must become reachable."""
SITUATIONS = {
    NO_PARTITION: ((1, 2, 3),),
    "one manager cut off": ((1, 2), (3,)),
    "every manager by itself": ((1,), (2,), (3,)),
}
rivals = docker_version


class Running(NamedTuple):
    name: str
    network: str
    engine: Engine


def is_timed() -> bool:
    """It only counts, and the control without a partition shows whether the machine was too busy."""
    return False


def run() -> dict[str, dict[str, dict[str, int]]]:
    """By situation and system, how many commands were tried and succeeded, and how many containers were
    running and intact afterwards."""
    use_newest_docker()
    counts = {}
    with Lab(mode=Mode.UNAUTHENTICATED) as lab, ThreadPoolExecutor(6) as pool:
        engines = swarm_with_tulle(lab, 3)
        for engine in engines:
            for system, network in NETWORKS.items():
                engine.run(_client(system, engine), options=["--network", network])
        for turn, (situation, sides) in enumerate(SITUATIONS.items()):
            lab.partition(*[[engines[number - 1].host for number in side] for side in sides])
            jobs = {system: pool.map(partial(_work, system, turn), engines) for system in NETWORKS}
            outcomes = {system: list(by_engine) for system, by_engine in jobs.items()}
            lab.heal()
            for engine in engines:
                wait_until(partial(engine.docker, "node", "ls"), 60, "the swarm has a leader", interval=1)
            counts[situation] = {}
            for system, by_engine in outcomes.items():
                running = [Running(_client(system, engine), NETWORKS[system], engine) for engine in engines]
                for engine, (*_, has_started) in zip(engines, by_engine, strict=True):
                    name = _name(system, turn, engine)
                    running += [Running(f"{name}-kept", f"{name}-net", engine)] if has_started else []
                counts[situation][system] = {
                    "succeeded": sum(map(sum, by_engine)),
                    "tried": sum(map(len, by_engine)),
                    "intact": _count_intact(system, engines, running),
                    "running": len(running),
                }
    return counts


def _client(system: str, engine: Engine) -> str:
    return f"{system}-client-{engine.host.number}"


def _name(system: str, turn: int, engine: Engine) -> str:
    return f"p{turn}-{system}-{engine.host.number}"


def _work(system: str, turn: int, engine: Engine) -> list[bool]:
    name, driver = _name(system, turn, engine), {"rival": "overlay --attachable", "tulle": "tulle"}
    commands = (
        f"network create --driver {driver[system]} {name}-net",
        f"run --detach --name {name} --network {NETWORKS[system]} {engine.image} sleep infinity",
        f"exec {_client(system, engine)} ping -c 1 -W 2 {name}",
        f"rm --force {name}",
        f"run --detach --name {name}-kept --network {name}-net {engine.image} sleep infinity",
    )
    return [_succeeds(engine, command) for command in commands]


def _count_intact(system: str, engines: list[Engine], running: list[Running]) -> int:
    """The containers that have a unique address, and that the client on every host reaches by name."""
    deadline = time.monotonic() + RECOVERY

    def is_reached(container: Running, engine: Engine) -> bool:
        client = _client(system, engine)
        while True:
            if container.network not in _addresses(engine, client):
                _succeeds(engine, f"network connect {container.network} {client}")
            if _succeeds(engine, f"exec {client} ping -c 1 -W 2 {container.name}"):
                return True
            if time.monotonic() > deadline:
                return False
            time.sleep(1)

    reached = [container for container in running if all(is_reached(container, engine) for engine in engines)]
    addresses = {container: _addresses(container.engine, container.name).values() for container in running}
    holders = Counter(address for own in addresses.values() for address in own)
    for engine in engines:
        client = _client(system, engine)
        for network in _addresses(engine, client).keys() - {NETWORKS[system]}:
            engine.docker("network", "disconnect", network, client)
    return sum(all(holders[address] == 1 for address in addresses[container]) for container in reached)


def _addresses(engine: Engine, container: str) -> dict[str, str]:
    networks = engine.inspect(container)["NetworkSettings"]["Networks"]
    return {network: endpoint["IPAddress"] for network, endpoint in networks.items() if endpoint["IPAddress"]}


def _succeeds(engine: Engine, command: str) -> bool:
    try:
        result = engine.docker(*command.split(), check=False, timeout=TIMEOUT)
    except subprocess.TimeoutExpired:
        print(f"{engine.host.short}: docker {command}: timed out", flush=True)
        return False
    if result.returncode:
        print(f"{engine.host.short}: docker {command}: {result.stderr.strip()}", flush=True)
    return result.returncode == 0
