"""Traefik's list does not wait for a host that fails."""

import asyncio
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import Any

import pytest

from features.feature_rig import FeatureRig
from testlib.stand_ins import UNUSED, async_raising
from tulle.errors import UserError
from tulle.features.traefik import provider
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.resources.traefik import Labelled

HERE, THERE = PeerName(1), PeerName(2)


def test_a_request_ends_when_the_silent_host_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provider, "FAILURE_CHECK_INTERVAL", 0.001)
    names = Nameserver(HERE, "tulle.internal")
    names.add("web", "web", IPv4Address("10.32.0.1"), Instant(0, 0))
    mesh, hosts = SimpleNamespace(self_name=HERE), SimpleNamespace(connected=lambda: {HERE, THERE})
    node: Any = SimpleNamespace(names=names, mesh=mesh, hosts=hosts, failed=frozenset())

    async def call(peer: PeerName, *_: object) -> list[Labelled]:
        if peer == THERE:
            node.failed = frozenset({THERE})
            await asyncio.Event().wait()
        return [Labelled("web", "10.32.0.1", {"traefik.http.routers.web.rule": "Host(`web`)"})]

    rpc: Any = SimpleNamespace(serve=lambda *_: None, call=call)
    unused: Any = None
    traefik = provider.Traefik(node, rpc, unused, unused)
    served = asyncio.run(asyncio.wait_for(traefik.configuration(), 30))
    assert served["http"]["services"]["web"]["loadbalancer"]["servers"] == [{"url": "http://10.32.0.1:80"}]


async def test_replicas_with_different_passwords_are_a_conflict_until_they_agree(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(provider, "CACHE_SECONDS", 0)
    names, users = Nameserver(HERE, "tulle.internal"), {"10.32.0.1": "user:old", "10.32.0.2": "user:new"}
    for address in users:
        names.add("web", "web", IPv4Address(address), Instant(0, 0))
    node: Any = SimpleNamespace(names=names, hosts=SimpleNamespace(connected=lambda: {HERE}), failed=set())

    async def call(*_: object) -> list[Labelled]:
        router = {"traefik.http.routers.shop.middlewares": "auth"}
        login = "traefik.http.middlewares.auth.basicauth.users"
        return [Labelled("web", address, router | {login: user}) for address, user in users.items()]

    rpc: Any = SimpleNamespace(serve=lambda *_: None, call=call)
    unused: Any = None
    traefik = provider.Traefik(node, rpc, unused, unused)
    assert len((await traefik.configuration())["http"]["routers"]["shop"]["middlewares"]) == 2
    assert traefik.conflicts == {"shop"}
    users["10.32.0.1"] = "user:new"
    await traefik.configuration()
    assert not traefik.conflicts


async def test_a_new_daemon_waits_for_the_first_labels_of_a_host(
    rig: FeatureRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Traefik keeps its configuration after an error, but drops the sites that a response lacks."""
    rig.core.rpc.call = async_raising(UserError("Docker has not described its containers yet", 503))
    traefik = provider.Traefik(rig.node, rig.core.rpc, UNUSED, UNUSED)
    with pytest.raises(UserError, match="not known yet"):
        await traefik.configuration()
    monkeypatch.setattr(provider, "STARTUP_WAIT", 0)
    assert await traefik.configuration() == {}
