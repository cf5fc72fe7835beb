"""Docker's network driver and the plugins of other engines both make the host a gateway."""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Network
from typing import Any

import pytest

from tulle.core import kernel as module
from tulle.core.kernel import Kernel
from tulle.host.firewall.default_gateway import Routed

ONE, OTHER = IPv4Network("10.32.0.0/16"), IPv4Network("10.40.0.0/16")


class Firewall:
    """Each change takes a moment."""

    def __init__(self, *networks: IPv4Network) -> None:
        self.routed = Routed.of(networks, [])

    async def set_routed(self, routed: Routed) -> None:
        await asyncio.sleep(0)
        self.routed = routed


class Bridge:
    adopted, name, index = False, "tulle", 1


async def test_both_may_ask_at_the_same_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "restore", lambda objects: None)
    firewall: Any = Firewall()
    make: Callable[..., Any] = Kernel
    kernel = make(None, Bridge(), None, firewall, None, None, None)
    await asyncio.gather(
        kernel.route(Routed.of([ONE], [])), kernel.route(Routed.of([OTHER], []), user="plugins")
    )
    assert firewall.routed.networks == {ONE, OTHER}
    await kernel._stop_tasks()


async def test_a_new_daemon_keeps_all_networks_until_each_has_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "restore", lambda objects: None)
    unused = IPv4Network("10.44.0.0/16")
    firewall: Any = Firewall(ONE, OTHER, unused)
    make: Callable[..., Any] = Kernel
    kernel = make(None, Bridge(), None, firewall, None, None, None)
    await kernel.route(Routed.of([OTHER], []), user="plugins")
    assert ONE in firewall.routed.networks
    await kernel.route(Routed.of([ONE], []))
    await kernel.forget_earlier_routed()
    assert firewall.routed.networks == {ONE, OTHER}
    await kernel._stop_tasks()
