"""Fixtures of the tests of the host ring: a host that is a namespace, and containers beside it.

A test is a plain function; what is asynchronous in it runs in an event loop in a thread that lives in the
host's namespace, as the daemon's threads would.
"""

import asyncio
import itertools
import os
from collections.abc import Callable, Coroutine, Iterator
from typing import Any
from unittest.mock import patch

import pytest

from lab.container import Container
from lab.namespace import Namespace
from netns.support import MAC, Run
from tulle.host.containers.bridge import Bridge, BridgeConfig, ensure_bridge
from tulle.host.containers.veth import VethConfig
from tulle.host.firewall.foreign import legacy_iptables

_numbers = itertools.count(1)


@pytest.fixture(autouse=True)
def _own_xtables_lock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """All namespaces share the usual lock, and a check skips the legacy tables while any test holds it."""
    lock = tmp_path_factory.getbasetemp() / "xtables.lock"
    with (
        patch.dict(os.environ, XTABLES_LOCKFILE=str(lock)),
        patch.object(legacy_iptables, "_LOCK_FILE", lock),
    ):
        yield


@pytest.fixture
def make_container() -> Iterator[Callable[[], Container]]:
    """Makes namespaces that stand for containers."""
    made: list[Container] = []

    def make() -> Container:
        made.append(Container(f"e2-{os.getpid()}-c{next(_numbers)}"))
        made[-1].create()
        return made[-1]

    yield make
    for container in made:
        container.delete()


@pytest.fixture
def container(make_container: Callable[[], Container]) -> Container:
    return make_container()


@pytest.fixture
def host() -> Iterator[Namespace]:
    """An empty host."""
    made = Namespace(f"e2-{os.getpid()}-h{next(_numbers)}")
    made.create()
    yield made
    made.delete()


@pytest.fixture
def run(host: Namespace) -> Run:
    """Runs a coroutine in the host."""

    def run_in_host[Result](work: Coroutine[Any, Any, Result]) -> Result:
        return host.inside(lambda: asyncio.run(work))

    return run_in_host


@pytest.fixture
def bridge(run: Run) -> Bridge:
    """The host's bridge, set up with the defaults."""
    return run(ensure_bridge(BridgeConfig("tulle", MAC)))


@pytest.fixture
def wiring(bridge: Bridge) -> VethConfig:
    """How the daemon would wire containers to that bridge."""
    return VethConfig(bridge.name, resolver=BridgeConfig("tulle", MAC).resolver, resolver_mac=bridge.mac)
