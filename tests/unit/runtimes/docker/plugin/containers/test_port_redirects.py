"""Which ports the redirect of a running container leaves open."""

import asyncio
from ipaddress import IPv4Address
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import port_redirect
from tulle.networks.endpoints import DOCKER_NETWORK
from tulle.networks.network import SHARED
from tulle.networks.port_ranges import port_ranges
from tulle.runtimes.docker.plugin.containers.port_redirects import PortRedirects


async def test_a_record_of_0_11_does_not_close_all_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = ContainerInfo(id="web", runtime=Runtime.DOCKER, has_port_bindings=True)
    inspected = structs.replace(stored, bound_ports=port_ranges([("tcp", 80)]))
    containers, reconcile = Mock(), Mock(return_value=None)
    monkeypatch.setattr(port_redirect, "reconcile", reconcile)
    endpoints = [Mock(veth="te1", engine=DOCKER_NETWORK, network=SHARED)]
    containers.inventory.endpoints_of.return_value = containers.endpoints.beside.return_value = endpoints
    redirects = PortRedirects(containers, IPv4Address("169.254.53.53"), AsyncMock())

    for container in (stored, inspected):
        containers.inventory.network_owner.return_value = containers.inventory.of.return_value = container
        redirects.follow("web")
        await asyncio.sleep(0.05)
    await wait_until(lambda: reconcile.called, 30, 0.01)
    await redirects.stop()
    assert {call.args[1] for call in reconcile.call_args_list} == {inspected.bound_ports}
