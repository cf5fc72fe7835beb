"""What an operator sees on each host: containers, networks and ``tulle status``."""

import asyncio
import itertools
from functools import partial

from stress.operations.containers import Container, split_networks
from stress.operations.model import Checks, Model
from stress.operations.workloads import CONTAINER_PORTS, HOSTS, PROJECTS, SHARED_NETWORK

BUSY_MACHINE = {"host-overloaded", "packet-loss", "disk-slow"}
"""True reports about the machine that runs the lab, whose load no history controls."""
_NO_DAEMON = ("tulle is not running on this", "tulle stopped before it answered")


def checks(model: Model) -> Checks:
    yield "split networks", partial(_check_splits, model)
    for host in sorted(set(HOSTS) - model.cluster.without_daemon):
        yield f"networks of {host}", partial(_check_networks, model, host)
        yield f"status of {host}", partial(_check_status, model, host)
        yield f"status of other hosts on {host}", partial(_check_cluster_status, model, host)
    for container in model.containers:
        if container.host not in model.cluster.without_daemon and container.id not in model.orphans:
            yield f"container {container}", partial(_check_container, model, container)


async def _check_splits(model: Model) -> str:
    return ", ".join(sorted(model.unexplained_splits()))


def _has_missed_daemon(model: Model, container: Container) -> bool:
    if container.restart_error:
        return any(error in container.restart_error for error in _NO_DAEMON)
    return container.is_restarting and container.id in model.down_since_outage


async def _check_reported(model: Model, container: Container) -> str:
    """Podman never repeats a failed start, and tulle cannot: see runtimes/podman/failed_restarts.py."""
    if not model.cluster.networks(container.host).intersection(container.configured_networks):
        return ""  # it has left tulle's networks since
    problems = await asyncio.to_thread(model.cluster.problems, container.host)
    command = problems.get("podman-restart-failed", "").partition("`podman start ")[2].partition("`")[0]
    return "" if container.name in command.split() else "stays down, and `status` does not report it"


async def _check_container(model: Model, container: Container) -> str:
    if container.is_podman and _has_missed_daemon(model, container):
        return await _check_reported(model, container)
    if container.is_podman and container.is_restarting and container.network_owner:
        return ""  # as on a bridge, a sidecar gets no restart if its owner is down at that moment
    if container.is_podman and container.restart_error.startswith("starting some containers:"):
        return ""  # a sidecar whose owner has failed to start; the owner has its own check
    if container.is_restarting or container.restart_error:
        return f"has a restart policy, but stays down: {container.restart_error}"
    if not container.pid:
        return ""
    if container.health == "starting" and not container.is_paused:
        return "has not run its health check"
    endpoints = {network.name: endpoint for network, endpoint in container.endpoints.items()}
    for network, address in container.fixed_addresses.items():
        if network in endpoints and endpoints[network].address != address:
            return f"has {endpoints[network].address} instead of its fixed address {address}"
    if container.project and not container.network_owner:
        for key in PROJECTS[container.project][container.service].get("networks", ["default"]):
            network = key if key == SHARED_NETWORK else f"{container.project}_{key}"
            if network not in endpoints or container.service not in endpoints[network].names:
                return f"lacks its service name on {network}"
    return ""


async def _check_networks(model: Model, host: str) -> str:
    cluster = model.cluster
    expected = {SHARED_NETWORK}.union(
        *(cluster.networks(other) for other in HOSTS if cluster.are_connected(host, other))
    )
    for container in model.containers:
        if container.host == host and container.id not in model.orphans:
            expected |= set(container.configured_networks) - {"bridge"}
    missing = [
        name for name in expected - cluster.networks(host) if (host, name) not in model.removed_networks
    ]
    return f"lacks {missing}" if missing else ""


async def _check_status(model: Model, host: str) -> str:
    problems = await asyncio.to_thread(model.cluster.problems, host)
    texts = {code: text for code, text in problems.items() if code not in BUSY_MACHINE}
    if model.cluster.has_fault:
        notes = {"host-drained", "setting-ignored"}
        return "" if texts.keys() - notes else "reports no problem during a fault"
    required, possible = model.problems_from_commands(host)
    if split_networks(model.containers):
        required.add("network-split")
    if missing := required - texts.keys():
        return f"does not report {', '.join(missing)}"
    explained = required | possible | _possible_problems(model, host)
    return "; ".join(f"[{code}] {text}" for code, text in texts.items() if code not in explained)


async def _check_cluster_status(model: Model, host: str) -> str:
    """A host lists the problems of the hosts that it reaches, and each host that it does not reach."""
    cluster = model.cluster
    status = await asyncio.to_thread(cluster.status_of_all, host)
    if status is None:
        return ""
    names = {each["Name"]: each["NickName"] for each in status["Hosts"]}
    problems = status["Cluster"]["Problems"]
    missing = []
    for other in sorted(set(HOSTS) - {host}):
        if not cluster.are_connected(host, other):
            is_named = any(other in map(names.get, problem["Hosts"]) for problem in problems)
            missing += [] if is_named else [f"the loss of {other}"]
        elif not cluster.has_fault:  # during a fault, hosts have different codes for the same problem
            listed = {each["Code"] for each in problems if other in map(names.get, each["ReportedBy"])}
            codes = (await asyncio.to_thread(cluster.problems, other)).keys() - listed - BUSY_MACHINE
            missing += [f"{code} of {other}" for code in sorted(codes)]
    return f"does not report {', '.join(missing)}" if missing else ""


def _has_crashed_service(model: Model, host: str) -> bool:
    """Whether a crash on this host has left a service without a running container, while its project runs.
    A service that an operator has stopped or removed is not a problem."""
    running = {(each.project, each.service) for each in model.containers if each.pid and each.project}
    crashed = (each for each in model.containers if each.host == host and each.id in model.crashed)
    down = {(each.project, each.service) for each in crashed} - running
    return not {project for project, _ in down}.isdisjoint(project for project, _ in running)


def _possible_problems(model: Model, host: str) -> set[str]:
    """The consequences of the operators' own mistakes, and of past faults."""
    possible = set()
    if model.cluster.has_dockers_allocator(host):  # a network that got a running container immediately
        possible.add("addresses-unstable")
    if model.changing_networks():  # Docker cannot change the network of running containers
        possible |= {"network-split", "port-conflict"}
    if _has_crashed_service(model, host):
        possible.add("service-down")
    if model.has_one_subnet_twice():
        possible.add("networks-overlap")
    for container, other in itertools.combinations(model.connected, 2):
        if container.published_port == other.published_port and other.published_port in CONTAINER_PORTS:
            possible.add("port-conflict")
    for container in model.containers:
        if container.published_port and model.shares_an_address(container):
            possible.add("port-unavailable")
        may_have_failed = container.is_restarting or container.restart_error or container.network_owner
        if container.host == host and container.is_podman and not container.pid and may_have_failed:
            possible.add("podman-restart-failed")  # the container's own check judges the cause
        has_labels = container.published_port or container.allowed_names
        if container.host == host and container.pid and has_labels and not container.endpoints:
            possible.add("setting-unapplied")
        if container.host == host and container.docker_port and container.pid in model.interrupted_starts:
            possible.add("setting-ignored")  # its `ports` work, but arrive at a second address
    return possible
