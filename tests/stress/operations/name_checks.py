"""docs/dns.md: what each container resolves."""

import asyncio
from functools import partial
from ipaddress import IPv4Address, ip_address

from stress.operations import probes
from stress.operations.containers import Container, Network
from stress.operations.history import Finding
from stress.operations.model import Checks, Model
from stress.operations.workloads import SHARED_NETWORK, is_internal


def checks(model: Model) -> Checks:
    """All names that ever existed, because those of other networks and former containers must not resolve."""
    names = set().union({"tasks.web"}, *model.past_names.values()) - {"", *model.by_id}
    for client in model.connected:
        if client.host in model.cluster.without_daemon:
            continue
        for name in sorted(names):
            yield f"name {name} for {client}", partial(_check, model, client, name, "A")
            if "always-ipv6" in model.cluster.variants:
                yield f"name {name} (AAAA) for {client}", partial(_check, model, client, name, "AAAA")


async def _check(model: Model, client: Container, query: str, kind: str) -> str:
    name = query.removeprefix("tasks.")
    answer = await probes.resolve(client.namespace, client.resolver, query, kind)
    requests = (probes.responder(client.namespace, address, expected=False) for address in answer or ())
    for responder in await asyncio.gather(*requests):
        if responder in model.by_id and name not in model.past_names[responder]:
            raise Finding(
                "wrong-container", f"{client} asked for {name}, and reached {model.describe(responder)}"
            )
    addresses = {str(IPv4Address(ip_address(address).packed[-4:])) for address in answer or ()}
    expected = _expected_answers(model, client, query)
    if answer is not None and addresses in expected:
        return ""
    if _may_be_outdated(model, client, query, addresses):
        return ""
    return f"{'no answer' if answer is None else sorted(addresses)}, expected {sorted(expected[0])}"


def _may_be_outdated(model: Model, client: Container, query: str, addresses: set[str]) -> bool:
    """A host without a daemon keeps its names. A failed host's are never mixed with ready containers."""
    name = query.removeprefix("tasks.")
    hosts = {other.host for other in model.absent_from(client.host) if name in model.past_names[other.id]}
    if not hosts:
        return False
    ready = {
        endpoint.address
        for other in model.visible_from(client.host)
        for endpoint in other.endpoints.values()
        if other.is_ready and name in endpoint.names
    }
    return bool(hosts & model.cluster.without_daemon) or query != name or not addresses & ready


def _expected_answers(model: Model, client: Container, query: str) -> list[set[str]]:
    name = query.removeprefix("tasks.")
    members = [other for other in model.by_id.values() if client.project and other.project == client.project]
    is_own_alias = name != client.service and (name in client.configured_aliases or _has_name(client, name))
    project_names = set().union(
        *(model.past_names[member.id] | member.configured_aliases for member in members)
    )
    if is_own_alias or name not in project_names:
        return _answers(model, client, query, is_reserved=False)
    answers = _answers(model, client, query, is_reserved=True)
    known = (member for member in members if client.host in model.known_on[member.id])
    is_defined = any(member in model.containers and _has_name(member, name) for member in known)
    if not is_defined:  # the project may have given the name up, or has it only beyond a partition
        answers += _answers(model, client, query, is_reserved=False)
    return answers


def _has_name(container: Container, name: str) -> bool:
    return name == container.service or any(
        name in endpoint.names for endpoint in container.endpoints.values()
    )


def _answers(model: Model, client: Container, query: str, is_reserved: bool) -> list[set[str]]:
    """A project's name ``is_reserved`` on common networks. Its own networks are like bridges."""

    def is_common(network: Network) -> bool:
        return not network.name.startswith(f"{client.project}_")

    def precedence(network: Network) -> tuple[bool, bool, bool, str]:
        return is_common(network), network.name == SHARED_NETWORK, is_internal(network.name), network.name

    name = query.removeprefix("tasks.")
    for network in sorted(client.endpoints, key=precedence):
        replicas = [other for other in model.visible_from(client.host) if name in other.names_on(network)]
        if is_reserved and is_common(network):
            replicas = [replica for replica in replicas if replica.project == client.project]
        if replicas:
            choices = model.serving(replicas) if query == name else [replicas]
            return [
                {replica.endpoints[network].address for replica in replicas if replica in (*chosen, client)}
                for chosen in choices
            ]
    return [set()]
