"""What the reconciler expects of a host that is the default gateway of containers."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.stand_ins import UNUSED, async_returning
from tulle.core.containers import default_gateway
from tulle.networks.endpoints import CNI


def test_loopback_access_is_not_missed_before_it_is_set_up(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint, expected_meanwhile = SimpleNamespace(engine=CNI), []
    veths = SimpleNamespace(bridge="absent", endpoints=[endpoint])
    gateway = default_gateway.DefaultGateway(
        veths, UNUSED, UNUSED, Mock(reconcile=async_returning(None)), UNUSED
    )
    monkeypatch.setattr(default_gateway, "restore", lambda _: expected_meanwhile.append(gateway.describe()))
    asyncio.run(gateway.present(endpoint))
    assert expected_meanwhile == [[]]
    assert "route_localnet" in str(gateway.describe())
