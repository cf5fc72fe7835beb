"""The cluster sizes at which commands are timed, and the hosts and containers that fill such a cluster.

These hosts have real daemons, but no engine: their containers are network namespaces, which start faster.
"""

import json
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Any

from bench.effort import SMOKE, effort
from bench.idle import is_idle
from lab import Host, Lab, wait_until
from lab.debian import Debian

HOSTS = effort((2, 20), (3,))
CONTAINERS = effort((3, 30), (2, 5))
"""On each host: as many as a small Compose project has, and ten times as many."""
PACKAGE_SOCKET = "run/tulle/tulle.sock"
"""The socket of an installed daemon, below its machine's root."""
_CALM_CORES = 0.75
"""The CPU load below which the daemons have finished the gossip and the rules that follow a change."""
_CALM_SECONDS, _CALM_ATTEMPTS = 1, 10
_CONCURRENT_HOSTS = 6
_CONCURRENT_ATTACHES = 15


def name_of(host: Host, number: int) -> str:
    """The DNS name of a host's container."""
    return f"{host.short}-{number}"


def rules_of(host: Host, number: int) -> list[str]:
    """Every third container is a database, which admits only the container before it."""
    return [name_of(host, number - 1)] if number % 3 == 2 else []


def request(host: Host, method: str, path: str, body: object = None) -> Any:
    """The JSON of a response that must succeed."""
    status, text = host.http(method, path, body)
    assert status < HTTPStatus.MULTIPLE_CHOICES, f"{host.short}, {method} {path}: {status} {text}"
    return json.loads(text)


def add_hosts(lab: Lab, first: Host, count: int) -> list[Host]:
    """New hosts that have joined with tokens."""

    def join(host: Host) -> None:
        host.begin_launch(first, token=request(first, "POST", "/invite", {"hours": 1})["invitation"])
        host.wait_ready()

    hosts = lab.make_hosts(count)
    with ThreadPoolExecutor(_CONCURRENT_HOSTS) as pool:
        list(pool.map(join, hosts))
    return hosts


def attach(host: Host, references: Mapping[int, str]) -> None:
    """Attach these containers, by number. All hosts process each gossip message, and concurrent attaches of
    one host share their messages."""

    def attach_one(number: int) -> None:
        body = {"container": references[number], "hostname": name_of(host, number)}
        rules = {"allow": allow} if (allow := rules_of(host, number)) else {}
        request(host, "POST", "/attach", body | rules)

    with ThreadPoolExecutor(_CONCURRENT_ATTACHES) as pool:
        list(pool.map(attach_one, references))


def attach_namespaces(machine: Debian, numbers: range) -> None:
    machine.sh("\n".join(f"ip netns add c{number}" for number in numbers))
    attach(machine.host, {number: f"netns:c{number}" for number in numbers})


def add_containers(hosts: Sequence[Host], numbers: range) -> None:
    def fill(host: Host) -> None:
        attach(host, {number: host.container(str(number)).reference for number in numbers})

    with ThreadPoolExecutor(_CONCURRENT_HOSTS) as pool:
        list(pool.map(fill, hosts))


def wait_complete(observer: Host, hosts: int, containers: int) -> None:
    """Wait until so many hosts respond to the observer, each with so many containers."""

    def is_complete() -> bool:
        listed = request(observer, "GET", "/hosts")["hosts"]
        counts = [len(host["containers"]) for host in listed if host["containers"] is not None]
        assert counts == [containers] * hosts, counts
        return True

    wait_until(is_complete, 40, f"{hosts} hosts with {containers} containers each", interval=0.5)


def wait_calm() -> None:
    """Wait briefly for the CPU load to fall. Daemons that stay busy are part of the result."""
    if not SMOKE and not is_idle(_CALM_CORES, _CALM_SECONDS, _CALM_ATTEMPTS):
        print("bench: the daemons stay busy", flush=True)


def settle(observer: Host, hosts: int, containers: int) -> None:
    wait_complete(observer, hosts, containers)
    wait_calm()
