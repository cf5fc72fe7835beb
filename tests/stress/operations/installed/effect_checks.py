"""What a successful command did still holds."""

import asyncio
import itertools
from functools import partial

from lab.lookups import EXTERNAL_ADDRESS
from stress.operations import probes
from stress.operations.containers import Container
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.installed.effects import COMMAND_PORTS, METRICS_PORT
from stress.operations.installed.model import SHARED, InstalledModel
from stress.operations.installed.sites import PRIVATE
from stress.operations.model import Checks
from stress.operations.workloads import HOSTS

_BURST_PACKETS, _PACKET_BYTES = 50, 1200


def checks(model: InstalledModel) -> Checks:
    cluster = model.cluster
    pairs = {
        (one.host, other.host): (one, other)
        for one, other in itertools.permutations(model.on_shared_network, 2)
    }
    for host in cluster.running:
        yield f"targets of {host}", partial(_check_targets, cluster, host)
        yield f"option --metrics-addr of {host}", partial(_check_metrics, cluster, host)
    for hosts, (client, server) in pairs.items():
        if hosts.count(cluster.revoked) == 1:
            yield f"revoked {client} to {server}", partial(_check_revoked, client, server)
        elif set(hosts) == set(PRIVATE) and cluster.effects.preferred and cluster.are_connected(*hosts):
            yield f"underlay from {client.host}", partial(_check_underlay, cluster, client, server)
    for host, port in itertools.product(set(HOSTS) - {cluster.revoked}, COMMAND_PORTS):
        name = cluster.effects.ports.get(port)
        if not name or host not in cluster.members or model.is_up_to_date(host, name):
            yield f"port {host}:{port}", partial(_check_port, model, host, port)
    for client in model.on_shared_network:
        is_connected = partial(cluster.are_connected, client.host)
        if client.host == cluster.revoked:
            continue
        if len(client.endpoints) == 1 and all(map(is_connected, cluster.effects.gateways)):
            yield f"gateway of {client}", partial(_check_gateway, cluster, client)
        for name, records in cluster.effects.records.items():
            if client.host in cluster.running and all(is_connected(owner) for owner, _ in records):
                yield f"record {name} for {client}", partial(_check_record, cluster, client, name)


async def _check_targets(cluster: InstalledCluster, host: str) -> str:
    try:
        listed = await asyncio.to_thread(cluster.targets, host)
    except OSError as error:
        return repr(error)
    specified, forgotten = cluster.effects.specified[host], cluster.effects.forgotten[host]
    if specified <= listed and not forgotten & listed:
        return ""
    return f"{sorted(listed)}; specified: {sorted(specified)}, forgotten: {sorted(forgotten)}"


async def _check_metrics(cluster: InstalledCluster, host: str) -> str:
    system, is_set = cluster.engines[host], "metrics-addr" in cluster.effects.options[host]
    if await probes.accepts(str(system.host.path), "127.0.0.1", METRICS_PORT) != is_set:
        return "is not in effect" if is_set else "is still in effect"
    is_public = is_set and await probes.accepts(str(cluster.outside.path), system.address, METRICS_PORT)
    return "is open despite ufw's default deny" if is_public else ""


async def _check_revoked(client: Container, server: Container) -> str:
    responder = await probes.responder(client.namespace, server.endpoints[SHARED].address, expected=False)
    return "traffic passes" if responder else ""


async def _check_underlay(cluster: InstalledCluster, client: Container, server: Container) -> str:
    system, address = cluster.engines[client.host], server.endpoints[SHARED].address
    before = system.private_bytes_sent()
    try:
        with probes.open_socket(client.namespace, address, probes.UDP) as sender:
            for _ in range(_BURST_PACKETS):
                sender.sendto(bytes(_PACKET_BYTES), (address, 80))
            await asyncio.sleep(probes.SHORT_TIMEOUT)
    except OSError as error:
        return repr(error)
    share = (system.private_bytes_sent() - before) / (_BURST_PACKETS * _PACKET_BYTES)
    if (share > 0.9) == (cluster.effects.preferred in PRIVATE.values()):
        return ""
    return (
        f"the private network has {share:.0%} of the traffic after `host connect {cluster.effects.preferred}`"
    )


async def _check_port(model: InstalledModel, host: str, port: int) -> str:
    cluster = model.cluster
    is_open = host in cluster.members and cluster.effects.opens(host, port)
    backends = model.named(cluster.effects.ports[port]) if is_open else []
    expected = {backend.id for chosen in model.serving(backends) for backend in chosen} or {""}
    target = str(cluster.outside.path), cluster.engines[host].address, port
    responder = await probes.responder(*target, expected=bool(backends))
    if responder in expected:
        return ""
    return f"{model.describe(responder)} replied, expected {sorted(map(model.describe, expected))}"


async def _check_gateway(cluster: InstalledCluster, client: Container) -> str:
    gateways = cluster.effects.gateways if cluster.effects.has_gateway_setting else [client.host]
    source = await probes.source_address(client.namespace, str(cluster.outside.path), EXTERNAL_ADDRESS)
    if not gateways:
        return f"the source is {source}, although no gateway is left" if source else ""
    expected = min(gateways, key=lambda host: host in cluster.drained)
    if source == cluster.engines[expected].address:
        return ""
    return f"the source is {source!r}, expected {expected}"


async def _check_record(cluster: InstalledCluster, client: Container, name: str) -> str:
    expected = {address for _, address in cluster.effects.records[name]}
    answer = await probes.resolve(client.namespace, client.resolver, name)
    return "" if answer == expected else f"{answer}, expected {sorted(expected)}"
