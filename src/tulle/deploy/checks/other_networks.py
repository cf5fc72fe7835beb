"""Checks who would lose access to a container on networks of other drivers, where 0.16 applies no rules."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address

from tulle.core.containers.inventory import ContainerInfo, Interface, Runtime
from tulle.deploy.checks.containers import effective_rules
from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.features.policy.effective_rules import Access
from tulle.features.policy.neighbours import neighbours_of
from tulle.resources.labels import Labels
from tulle.resources.policy import Rule, Rules, is_for_outside
from tulle.runtimes.docker.inventory import describe

_ADD_RULES = "if they need access, add {} to the label tulle.allow, and recreate the container"


def other_networks(host: RunningHost) -> Iterator[Finding]:
    """For each container with allow rules, finds the clients on its bridges that no rule admits."""
    rows = host.report.containers  # one for each container on each tulle network
    tulle_addresses = {address.partition("/")[0] for row in rows for address in row.addresses}
    tulle_networks = Counter(row.engine_id for row in rows)  # how many each container is on
    running: list[ContainerInfo] = []  # Docker's containers, which are read on first use
    for server, decision in effective_rules(host):
        if decision.access is not Access.BY_RULES:
            continue
        if server.runtime is Runtime.PODMAN and len(server.networks) > tulle_networks[server.id]:
            yield Finding(
                f"{server.shown} would refuse the containers on its other Podman networks, except by address",
                _ADD_RULES.format("their addresses"),
            )
        for interface in server.interfaces:
            if interface.address and interface.address not in tulle_addresses:
                running = running or asyncio.run(_docker_containers(host))
                yield from _refused(server, decision.rules, interface, running)


def _refused(
    server: ContainerInfo, rules: Rules, interface: Interface, running: Sequence[ContainerInfo]
) -> Iterator[Finding]:
    """The clients that the server's rules would refuse on the network of one of its interfaces."""
    network = interface.network_id
    others = [each for each in running if each.id != server.id]
    # These are only the clients that a rule admits, by their name or by their address.
    neighbours = neighbours_of(server, rules, [network], others, is_admitted=_has_address)
    admitted = {neighbour.address for neighbour in neighbours}
    refusal = f"on the network {interface.network_name}, {server.shown} would refuse"
    refused_names = sorted(
        client.shown
        for client in others
        for theirs in client.interfaces
        if theirs.network_id == network and theirs.address not in admitted
    )
    if refused_names:
        yield Finding(f"{refusal} {', '.join(refused_names)}", _ADD_RULES.format("`NAME:PORT`"))
    if not any(map(is_for_outside, rules)):
        yield Finding(
            f"{refusal} this host's processes and other machines", _ADD_RULES.format("`outside:PORT`")
        )


def _has_address(client: ContainerInfo, rule: Rule) -> bool:
    """Whether the rule is for a subnet, and the client has an address in it."""
    addresses = (IPv4Address(each.address) for each in client.interfaces if each.address)
    return (subnet := rule.subnet) is not None and any(address in subnet for address in addresses)


async def _docker_containers(host: RunningHost) -> list[ContainerInfo]:
    """The running containers. The daemon's state lacks those that have nothing to do with tulle."""
    docker = host.docker()
    try:
        inspected = [await docker.find(each.id) for each in await docker.containers() if each.alive]
    finally:
        await docker.close()
    return [describe(each, Labels.of(each.config.labels or {}, ())) for each in inspected if each is not None]
