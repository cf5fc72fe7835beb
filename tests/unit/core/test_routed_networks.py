"""Docker's network driver and the plugins of other engines both make the host a gateway."""

import asyncio
from ipaddress import IPv4Network
from typing import Any

import pytest

from tulle.core import routed_networks as module
from tulle.core.routed_networks import RoutedNetworks
from tulle.host.firewall.default_gateway import Routed

ONE, OTHER = IPv4Network("10.32.0.0/16"), IPv4Network("10.40.0.0/16")


class Firewall:
    """Each change takes a moment."""

    def __init__(self, *networks: IPv4Network) -> None:
        self.routed = Routed.of(networks, [])

    async def set_routed(self, routed: Routed) -> None:
        await asyncio.sleep(0)
        self.routed = routed


@pytest.fixture(autouse=True)
def no_forwarding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "restore", lambda objects: None)


async def test_both_may_ask_at_the_same_time() -> None:
    firewall: Any = Firewall()
    routed = RoutedNetworks(firewall, "tulle")

    async def add(subnet: IPv4Network) -> None:
        routed.add_source(lambda: Routed.of([subnet], []))
        await routed.reconcile()

    await asyncio.gather(add(ONE), add(OTHER))
    assert firewall.routed.networks == {ONE, OTHER}


async def test_a_new_daemon_keeps_all_networks_until_each_has_asked() -> None:
    unused = IPv4Network("10.44.0.0/16")
    firewall: Any = Firewall(ONE, OTHER, unused)
    routed = RoutedNetworks(firewall, "tulle")
    routed.add_source(lambda: Routed.of([OTHER], []))
    await routed.reconcile()
    assert ONE in firewall.routed.networks
    routed.add_source(lambda: Routed.of([ONE], []))
    await routed.forget_earlier()
    assert firewall.routed.networks == {ONE, OTHER}


async def test_a_change_is_completed_although_its_caller_is_cancelled() -> None:
    firewall: Any = Firewall()
    routed = RoutedNetworks(firewall, "tulle")
    routed.add_source(lambda: Routed.of([ONE], []))
    caller = asyncio.create_task(routed.reconcile())
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.wait({caller})
    assert firewall.routed.networks == {ONE}
