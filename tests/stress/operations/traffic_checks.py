"""New connections: between containers, to published ports, and to the outside."""

import itertools
from collections import defaultdict
from functools import partial

from lab.lookups import EXTERNAL_ADDRESS, EXTERNAL_NAME, NAME_SERVER
from stress.operations import probes
from stress.operations.containers import Container, Network
from stress.operations.history import Finding
from stress.operations.model import Checks, Model
from stress.operations.workloads import HOSTS, is_internal

_PROTOCOLS = {"tcp": probes.TCP, "udp": probes.UDP}
_REQUESTS_PER_BACKEND = 8


def checks(model: Model) -> Checks:
    ports = {container.published_port for container in model.by_id.values()} - {0}
    for label, protocol in _PROTOCOLS.items():
        for client, server in itertools.permutations(model.connected, 2):
            for network in () if server.is_paused else server.endpoints:
                title = f"reach {server} on {network.name} from {client} over {label}"
                yield title, partial(_check_reach, model, client, server, network, protocol)
        for host, port in itertools.product(HOSTS, ports):
            yield f"publish {host}:{port}/{label}", partial(_check_published, model, host, port, protocol)
    for container in model.connected:
        if all(is_internal(network.name) for network in container.endpoints):
            continue
        yield f"egress of {container}", partial(_check_egress, model, container)
        if container.docker_port and not container.is_paused:
            yield f"ports of {container}", partial(_check_docker_port, model, container)


async def _check_reach(
    model: Model, client: Container, server: Container, network: Network, protocol: int
) -> str:
    is_neighbour = network in client.endpoints
    is_allowed = is_neighbour and server.admits(client.names_on(network))
    is_connected = model.cluster.are_connected(client.host, server.host)
    address = server.endpoints[network].address
    responder = await probes.responder(client.namespace, address, 80, protocol, is_allowed and is_connected)
    is_reached = responder == server.id
    if is_reached and not (is_neighbour and server.admits(model.past_names[client.id])):
        raise Finding("policy", f"{server} admitted {client} on {network.name}")
    if is_connected and is_reached != is_allowed:
        return f"{model.describe(responder)} replied at {address}; allowed: {is_allowed}"
    return ""


async def _check_published(model: Model, host: str, port: int, protocol: int) -> str:
    backends = [other for other in model.visible_from(host) if other.published_port == port]
    expected = _expected_backends(model, host, port, backends)
    outside, address = str(model.cluster.outside.path), str(model.cluster.engines[host].host.address)
    responders = set()
    for _ in range(_REQUESTS_PER_BACKEND * len(backends) or 1):
        responder = await probes.responder(outside, address, port, protocol, bool(backends and expected))
        responders.add(responder)
        if not responder:
            break
        if responder in model.by_id and model.by_id[responder].published_port != port:
            raise Finding("wrong-container", f"{host}:{port} forwards to {model.describe(responder)}")
    if not expected or responders in expected:
        return ""
    actual, wanted = (sorted(map(model.describe, ids)) for ids in (responders, expected[0]))
    return f"{actual} replied, expected {wanted}"


def _expected_backends(model: Model, host: str, port: int, backends: list[Container]) -> list[set[str]]:
    """The IDs for each name that can own the port. Empty if the manual promises nothing."""
    owners = {backend.service or backend.name for backend in backends}
    if host in model.cluster.without_daemon or any(map(model.shares_an_address, backends)):
        return []
    for absent in model.absent_from(host):
        is_replica = owners == {absent.service}
        if absent.published_port == port and (absent.host in model.cluster.without_daemon or not is_replica):
            return []
    claims = defaultdict(list)
    for backend in backends:
        for network in backend.endpoints:
            # While a name stands for two networks, either or both may serve the port.
            for scope in (network, network.name):
                claims[backend.service or backend.name, scope].append(backend)
    if not all(any(replica.is_ready for replica in replicas) for replicas in claims.values()):
        return []
    choices = [chosen for replicas in claims.values() for chosen in model.serving(replicas)]
    return [{backend.id for backend in chosen} for chosen in choices] or [{""}]


async def _check_docker_port(model: Model, container: Container) -> str:
    address = str(model.cluster.engines[container.host].host.address)
    target = str(model.cluster.outside.path), address, container.docker_port
    if container.endpoints and not container.admits(["outside"]):
        responder = await probes.responder(*target, expected=False)
        return f"{model.describe(responder)} replied despite the allow rules" if responder else ""
    if (responder := await probes.responder(*target)) != container.id:
        return f"{model.describe(responder)} replied"
    is_as_deployed = all(name.startswith(f"{container.project}_") for name in container.configured_networks)
    had_daemon = container.pid not in model.interrupted_starts
    if not is_as_deployed or not had_daemon or container.host in model.cluster.without_daemon:
        return ""
    # A server may bind the address of its service name.
    arrival = await probes.server_address(*target)
    answer = await probes.resolve(container.namespace, container.resolver, container.service) or ()
    return "" if arrival in answer else f"they arrive at {arrival}, but its name has {sorted(answer)}"


async def _check_egress(model: Model, container: Container) -> str:
    if await probes.resolve(container.namespace, NAME_SERVER, EXTERNAL_NAME) != {EXTERNAL_ADDRESS}:
        return f"{NAME_SERVER} is unreachable"
    if container.host in model.cluster.without_daemon:
        return ""
    answer = await probes.resolve(container.namespace, container.resolver, EXTERNAL_NAME)
    return "" if answer == {EXTERNAL_ADDRESS} else f"{EXTERNAL_NAME} does not resolve"
