"""Which Podman containers are refused if tulle cannot read their Compose files."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.policy.lost_default_deny import lost_default_deny
from tulle.networks.network import Network
from tulle.networks.options import CLOSED
from tulle.resources.labels import PROJECT, Labels

pytestmark = pytest.mark.gate

NETWORK = Network(name="shop_default", subnet="10.9.0.0/24", labels={PROJECT: "shop"})
NEW = ContainerInfo(
    id="new",
    runtime=Runtime.PODMAN,
    labels=Labels(project="shop"),
    networks=(NETWORK.name,),
    dropped_default_deny=None,
)


def refusal(container: ContainerInfo, network: Network = NETWORK) -> str:
    networks = SimpleNamespace(find={network.name: network}.get)
    return lost_default_deny(Mock(networks=networks), container)


def test_a_new_container_is_refused_on_its_projects_network() -> None:
    assert f'`{CLOSED}: "true"`' in refusal(NEW)


@pytest.mark.parametrize(
    "container",
    [
        replace(NEW, has_run=True),
        replace(NEW, dropped_default_deny=0),
        replace(NEW, networks=("tulle",)),
    ],
)
def test_other_containers_start(container: ContainerInfo) -> None:
    assert not refusal(container)


@pytest.mark.parametrize(
    "network",
    [
        replace(NETWORK, labels={}),
        replace(NETWORK, labels={PROJECT: "other"}),
        replace(NETWORK, labels={PROJECT: "shop", CLOSED: "false"}),
        replace(NETWORK, options={CLOSED: "true"}),
    ],
)
def test_it_starts_on_other_networks(network: Network) -> None:
    assert not refusal(NEW, network)
