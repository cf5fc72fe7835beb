"""How long users wait for listings, ``status``, ``trace``, the map, and a restart of the daemon.

All run on the second host of an encrypted cluster, whose containers are Docker's. Each time lasts from the
start of the command to its end. Commands take turns with ``docker ps``, and HTTP routes with its route.
"""

import statistics
import subprocess
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from typing import Any

from bench import population
from bench.effort import effort
from bench.interleave import in_turns
from bench.load import summarize
from bench.population import CONTAINERS, HOSTS, name_of
from bench.restart import restart_seconds
from bench.rivals import docker_version, use_newest_docker
from browser.browser import Browser, program
from browser.map_page import SUMMARY
from lab import Host, Lab, Mode, wait_until
from lab.engines import Engine, engines, matching_client
from lab.host import tulle_program

ROUNDS, RESTARTS = effort((7, 3), (3, 1))
LISTINGS = {
    "host ls": "/hosts",
    "container ls": "/hosts?local=true",
    "container ls --all-hosts": "/hosts",
    "dns ls": "/report",
    "network ls": "/networks",
    "port ls": "/published-ports",
    "policy ls": "/rules",
    "project ls": "/services",
    "gateway ls": "/gateways",
    "client ls": "/clients",
    "token ls": "/join-tokens",
    "ps": "/ps",
}
"""Each with its main HTTP route."""
_CONCURRENT_STARTS = 4
_NEXT_FRAME = "new Promise(done => requestAnimationFrame(() => setTimeout(done)))"
rivals = docker_version


def run() -> list[dict[str, Any]]:
    """The figures of each size, in seconds."""
    if program() is None:
        raise SystemExit("bench: the map needs Chromium: apt-get install chromium-headless-shell")
    use_newest_docker()
    return [figures for hosts in HOSTS for figures in _measure_cluster(hosts)]


def _measure_cluster(size: int) -> list[dict[str, Any]]:
    sizes = []
    with Lab(mode=Mode.README) as lab:
        first, (engine,) = lab.host(), engines(lab, 1)
        lab.form_cluster([first, engine.host])
        engine.wait_network()
        others = [first, *population.add_hosts(lab, first, size - 2)]
        for before, count in zip((0, *CONTAINERS), CONTAINERS, strict=False):
            _start_containers(engine, range(before, count))
            population.add_containers(others, range(before, count))
            population.settle(engine.host, size, count)
            figures = _time_commands(engine, others[-1]) | _time_restarts(engine, others[-1], size, count)
            sizes.append({"hosts": size, "containers": count} | figures)
            print(f"bench: {sizes[-1]}", flush=True)
    return sizes


def _start_containers(engine: Engine, numbers: range) -> None:
    """Every tenth publishes a port."""

    def start(number: int) -> None:
        labels = [f"--label=tulle.allow={rule}" for rule in population.rules_of(engine.host, number)]
        labels += [] if number % 10 else [f"--label=tulle.publish={8000 + number}:80"]
        engine.run(name_of(engine.host, number), options=["--network", "tulle", *labels])

    with ThreadPoolExecutor(_CONCURRENT_STARTS) as pool:
        list(pool.map(start, numbers))


def _time_commands(engine: Engine, remote: Host) -> dict[str, Any]:
    host = engine.host
    ends = name_of(host, 1), name_of(remote, 1)

    def command(*words: str) -> Callable[[], object]:
        return partial(host.run, *words, env=host.environment())

    def route(path: str) -> Callable[[], object]:
        return partial(_get, host, path)

    commands = {name: command(*tulle_program(), *name.split()) for name in ("status", *LISTINGS)}
    commands["trace"] = command(*tulle_program(), "trace", *ends)
    wait_until(commands["trace"], 40, "the containers reach each other")
    routes = {path: route(path) for path in ("/status?all=true", *LISTINGS.values())}
    routes["/trace"] = route("/trace?from={}&to={}".format(*ends))
    return {
        "commands": _compare(commands, command(matching_client(), "ps")),
        "routes": _compare(routes, partial(engine.api, "GET", "/containers/json")),
    }


def _get(host: Host, path: str) -> None:
    status, text = host.http("GET", path)
    assert status == HTTPStatus.OK, f"{path}: {status} {text}"


def _compare(ours: Mapping[str, Callable[[], object]], rival: Callable[[], object]) -> dict[str, Any]:
    variants = {name: partial(_seconds, work) for name, work in {**ours, "docker": rival}.items()}
    seconds = in_turns(variants, ROUNDS)
    return {name: summarize(seconds[name], seconds["docker"], digits=4) for name in ours}


def _seconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def _time_restarts(engine: Engine, remote: Host, hosts: int, containers: int) -> dict[str, float]:
    """The map is opened once on each new daemon, so that no cache of an earlier visit helps."""
    host, restarts, pictures = engine.host, [], []
    with Browser(["nsenter", f"--net={host.path}"]) as browser:
        for _ in range(RESTARTS):
            population.wait_calm()  # for the map, all hosts still measure their traffic and report it
            restarts.append(restart_seconds(engine, name_of(host, 1), name_of(remote, 1)))
            population.settle(host, hosts, containers)
            pictures.append(_map_seconds(host, browser, hosts * containers))
    return {
        "map_s": round(statistics.median(pictures), 2),
        "restart_s": round(statistics.median(restarts), 2),
    }


def _map_seconds(host: Host, browser: Browser, containers: int) -> float:
    """From ``tulle map`` until a running browser has drawn the page with all containers."""
    began = time.perf_counter()
    server = host.start(*tulle_program(), "map", output=subprocess.PIPE, env=_without_desktop(host))
    assert server.stdout is not None
    browser.open(server.stdout.readline().strip())
    browser.wait(f"{SUMMARY}.includes(' {containers:,} containers')")
    browser.run(_NEXT_FRAME)
    seconds = time.perf_counter() - began
    browser.open("about:blank")
    server.terminate()
    server.wait()
    return seconds


def _without_desktop(host: Host) -> dict[str, str]:
    """On a desktop, the command would open the user's browser."""
    return host.environment() | {"DISPLAY": "", "WAYLAND_DISPLAY": ""}
