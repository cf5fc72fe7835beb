"""Which ports the redirect of a running container leaves open."""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec import structs

from testlib.stand_ins import UNUSED, async_returning, returning
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import netns_lookup, port_redirect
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
    redirects = PortRedirects(containers, IPv4Address("169.254.53.53"), UNUSED)

    for container in (stored, inspected):
        containers.inventory.network_owner.return_value = containers.inventory.of.return_value = container
        redirects.follow("web")
        await asyncio.sleep(0.05)
    await wait_until(lambda: reconcile.called, 30, 0.01)
    await redirects.stop()
    assert {call.args[1] for call in reconcile.call_args_list} == {inspected.bound_ports}


async def test_a_start_does_not_wait_for_the_conntrack_walk(monkeypatch: pytest.MonkeyPatch) -> None:
    published, own = IPv4Address("172.18.0.2"), IPv4Address("10.32.0.2")
    endpoint = Mock(veth="te1", engine=DOCKER_NETWORK, network=SHARED, addresses=[SimpleNamespace(ip=own)])
    containers, forget, has_started = Mock(), Mock(), asyncio.Event()
    containers.endpoints.at.return_value, containers.endpoints.beside.return_value = endpoint, [endpoint]
    containers.inventory.of.return_value = None

    async def run_inside(_container: object, work: Callable[[], None]) -> None:
        await has_started.wait()
        work()

    for step in ("set_up", "reconcile"):
        monkeypatch.setattr(port_redirect, step, returning({"te1": published}))
    monkeypatch.setattr(port_redirect, "forget_udp_to", forget)
    monkeypatch.setattr(netns_lookup, "run_inside", run_inside)
    monkeypatch.setattr(f"{PortRedirects.__module__}.START_TIMEOUT", None)
    redirects = PortRedirects(containers, IPv4Address("169.254.53.53"), async_returning(None))
    redirects.join("te1", port_ranges([("udp", 53)]))
    await asyncio.wait_for(redirects.wait_for(endpoint), 30)
    has_started.set()
    await wait_until(lambda: forget.called, 30, 0.01)
    await redirects.stop()
    forget.assert_called_once_with(published, unless_translated_to=own)


async def test_tcp_ports_need_no_conntrack_walk(monkeypatch: pytest.MonkeyPatch) -> None:
    containers, rechecks = Mock(), Mock()
    containers.endpoints.beside.return_value = [
        SimpleNamespace(veth="te1", engine=DOCKER_NETWORK, network=SHARED)
    ]
    containers.inventory.of.return_value = None
    monkeypatch.setattr(port_redirect, "set_up", returning({"te1": IPv4Address("172.18.0.2")}))
    redirects = PortRedirects(containers, IPv4Address("169.254.53.53"), async_returning(None))
    monkeypatch.setattr(redirects, "_rechecks", rechecks)
    redirects.join("te1", port_ranges([("tcp", 80)]))
    assert await redirects._check("file", "namespace")
    rechecks.request.assert_not_called()
