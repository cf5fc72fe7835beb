"""Which containers on a bridge a rule names."""

import pytest

from tulle.core.containers.inventory import ContainerInfo, Interface, Runtime
from tulle.features.policy.neighbours import neighbours_of
from tulle.resources.labels import Labels
from tulle.resources.policy import parse_rules


def container(project: str, service: str, address: str, network: str = "proxy") -> ContainerInfo:
    interface = Interface(network_id=network, network_name=network, address=address, aliases=(service, "app"))
    labels, name = Labels(project=project, service=service), f"{project}-{service}-1"
    return ContainerInfo(id=name, runtime=Runtime.DOCKER, name=name, labels=labels, interfaces=(interface,))


DB = container("shop", "db", "own")
OTHERS = [
    container("shop", "web", "shop's web"),
    container("blog", "web", "blog's web"),
    container("blog", "job", "blog's job"),
    container("edge", "traefik", "traefik"),
    container("edge", "far", "far", network="other"),
]


@pytest.mark.parametrize(
    ("rules", "admitted"),
    [
        ("web:5432", ["shop's web"]),
        ("Traefik, blog-web-1", ["blog's web", "traefik"]),
        ("traefik.proxy", ["traefik"]),
        ("job", []),  # shop's own job runs on another host
        ("far, outside, 10.0.0.0/8", []),
    ],
)
def test_a_name_admits_its_containers_on_the_same_network(rules: str, admitted: list[str]) -> None:
    found = neighbours_of(DB, parse_rules(rules), {"proxy"}, OTHERS, {"db", "job"})
    assert [neighbour.address for neighbour in found] == admitted
