"""A service name of two projects is reported only where a client gets both."""

from ipaddress import IPv4Network

import pytest

from testlib.known_containers import KnownContainers, running
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.discovery.mixed_projects import mixed_projects, shared_service_names
from tulle.mesh.peername import PeerName
from tulle.names.hostname import wire_form
from tulle.names.visible import View, VisibleNames, Zone
from tulle.resources.labels import Labels

DOMAIN = "tulle.internal."
EDGE, OWN = (
    Zone("edge", IPv4Network("10.1.0.0/24")),
    Zone("shop", IPv4Network("10.2.0.0/24"), own_project=True),
)


def container(project: str, service: str) -> ContainerInfo:
    labels = Labels(project=project, service=service)
    return ContainerInfo(id=service, runtime=Runtime.DOCKER, name=f"the-{service}", labels=labels)


def reported(client: ContainerInfo, zones: set[Zone], looked_up: bool = False, other: str = "blog") -> str:
    """The database of shop is on this host, and that of the project ``other`` elsewhere."""
    server = KnownContainers(
        running("db.edge", "10.1.0.1", project="shop"),
        running("db.shop", "10.2.0.1", project="shop"),
        running("db.edge", "10.1.0.2", host=PeerName(2), project=other),
    )
    shared = shared_service_names(server.directory, server.endpoints)
    names = VisibleNames(
        server.directory, wire_form(DOMAIN), View(frozenset(zones)), [EDGE.subnet, OWN.subnet]
    )
    lookups = {wire_form(f"db.edge.{DOMAIN}")} if looked_up else set()
    return "".join(map(str, mixed_projects(shared, DOMAIN, [client], lambda _: names, lookups)))


def test_a_service_that_gets_the_name_from_the_common_network_is_reported() -> None:
    said = reported(container("shop", "web"), {EDGE})
    assert "db on the network edge resolves to containers of the projects blog, shop for the-web;" in said
    assert not reported(container("shop", "web"), {EDGE, OWN})


@pytest.mark.parametrize("client", [container("proxy", "traefik"), container("shop", "db")])
def test_other_containers_are_affected_only_by_a_lookup(client: ContainerInfo) -> None:
    assert not reported(client, {EDGE})
    assert "for a client on this host" in reported(client, {EDGE}, looked_up=True)


@pytest.mark.parametrize("other", ["shop", ""])
def test_replicas_are_no_other_project(other: str) -> None:
    assert not reported(container("shop", "web"), {EDGE}, looked_up=True, other=other)
