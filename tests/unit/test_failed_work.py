"""Background work that fails is a problem in ``status``, until the same work succeeds."""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from features.feature_rig import FeatureRig

from testlib.problem_codes import provoked_alone
from testlib.stand_ins import UNUSED, returning
from tulle.core.networks import host_routes
from tulle.core.networks.anti_spoofing import AntiSpoofing
from tulle.core.routed_networks import RoutedNetworks
from tulle.errors import UserError
from tulle.features.membership import members
from tulle.host.concurrency import failures
from tulle.host.vxlan.device import KernelPath
from tulle.networks.endpoints import Change, Container, Endpoint, Endpoints
from tulle.networks.network import SHARED
from tulle.problems import Code
from tulle.runtimes.docker.client import DockerClient, Inspected, State
from tulle.runtimes.docker.hosts_file import write_attached_hosts
from tulle.runtimes.docker.plugin.network_driver import Driver
from tulle.runtimes.docker.plugin.networks.swarm_networks import SwarmNetworks
from tulle.runtimes.docker.plugin.protocol.plugin_messages import NetworkAllocation, NetworkRemoval

NO_MEMORY, REFUSED = OSError(errno.ENOMEM, "no memory"), UserError("too many names")
ENDPOINT = Endpoint(
    Container("web", "1", "/web"), SHARED, (IPv4Interface("10.32.0.1/12"),), "76:6f:0:0:0:1", "", "te1", 7
)


@contextmanager
def reported(code: Code, text: str, step: Mock, error: Exception) -> Iterator[None]:
    """While ``step`` raises the error, the block causes this problem."""
    step.side_effect = error
    yield
    assert text in provoked_alone(code, failures.problems())
    step.side_effect = None


def check_cure(work: Callable[[], object], code: Code, text: str, step: Mock, error: Exception) -> None:
    with reported(code, text, step, error):
        work()
    work()
    assert failures.problems() == []


def test_the_addresses_that_a_container_may_use() -> None:
    path = Mock(KernelPath, container_maps=Mock())
    guard, change = AntiSpoofing(lambda: path, Endpoints()), Change(None, ENDPOINT)
    text = "the container at te1 could use addresses of others"
    check_cure(
        lambda: guard.changed(change), Code.REPAIR_FAILED, text, path.container_maps.guard.protect, NO_MEMORY
    )


def test_the_addresses_of_other_containers() -> None:
    path = Mock(KernelPath, container_maps=Mock())
    guard = AntiSpoofing(lambda: path, Endpoints())
    with reported(Code.REPAIR_FAILED, "addresses of others", path.container_maps.guard.set_owned, NO_MEMORY):
        guard.set_owned({})
    guard.set_owned({})
    assert failures.problems(), "the blocks of the failed call are still missing"
    guard.renew_addresses({})
    assert failures.problems() == []


def test_the_subnets_of_other_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_routes, "bridge_index", returning(None))
    monkeypatch.setattr(host_routes, "reserve", step := Mock(host_routes.reserve))
    routes = host_routes.HostRoutes(FeatureRig().node, "tulle", UNUSED)
    check_cure(routes.reserve, Code.REPAIR_FAILED, "Docker may choose subnets", step, UserError("no bridge"))


def test_a_hosts_file(tmp_path: Path) -> None:
    found = Inspected(id="web", name="web", state=State(), hosts_path=str(tmp_path / "web/hosts"))
    record = SimpleNamespace(rewrite_hosts=False, extra_hosts=[("db", "10.32.0.2")])
    write_attached_hosts(found, record)
    assert "the hosts file of web" in provoked_alone(Code.SETTING_UNAPPLIED, failures.problems())
    (tmp_path / "web").mkdir()
    (tmp_path / "web/hosts").touch()
    write_attached_hosts(found, record)
    assert failures.problems() == []


async def test_the_password_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(members, "write_private", step := Mock(members.write_private))
    rig = FeatureRig()
    rig.node.members.commands.rotate(b"new")
    rig.runner.spawn = lambda work: work.close()  # the test writes the file itself
    membership = members.Members(rig.runner, rig.core.rpc, str(tmp_path))
    with reported(Code.SAFEGUARD_UNWRITABLE, "the current password is not in", step, NO_MEMORY):
        await membership.write_file()
    await membership.write_file()
    assert failures.problems() == []


async def test_the_default_gateway_of_docker_networks() -> None:
    routed = Mock(RoutedNetworks)
    driver = Driver(UNUSED, UNUSED, Mock(), Mock(), UNUSED, routed=routed)
    with reported(Code.DOCKER_SERVICE_FAILED, "through docker_gwbridge", routed.reconcile, NO_MEMORY):
        await driver.route()
    await driver.route()
    assert failures.problems() == []


async def test_the_isolation_of_a_swarm_network() -> None:
    engine = Mock(DockerClient)
    swarm = SwarmNetworks(engine, UNUSED)
    with reported(Code.SETTING_UNAPPLIED, "network shop is not isolated", engine.request, UserError("busy")):
        await swarm.allocate(NetworkAllocation("shop"))
    await swarm.free(NetworkRemoval("shop"))
    assert failures.problems() == []
