"""Which Podman containers are refused if tulle cannot read their Compose files."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from testlib.stand_ins import UNUSED
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.policy.status import PolicyStatus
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


def status(network: Network = NETWORK) -> PolicyStatus:
    core = Mock()
    core.runner.node.networks.find = {network.name: network}.get
    enforcer = SimpleNamespace(problems={}, ruled=list, held=lambda _: [])
    return PolicyStatus(core, enforcer, UNUSED)


def test_a_new_container_is_refused_on_its_projects_network() -> None:
    assert f'`{CLOSED}: "true"`' in status().lost_default_deny(NEW)


@pytest.mark.parametrize(
    "container",
    [
        replace(NEW, has_run=True),
        replace(NEW, dropped_default_deny=0),
        replace(NEW, networks=("tulle",)),
    ],
)
def test_other_containers_start(container: ContainerInfo) -> None:
    assert not status().lost_default_deny(container)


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
    assert not status(network).lost_default_deny(NEW)
