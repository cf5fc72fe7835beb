"""Which daemon resolves the names of a container behind an internet gateway."""

from collections.abc import Callable
from types import SimpleNamespace

import dns.message
import dns.rcode
import pytest

from features.feature_rig import FeatureRig
from testlib.problem_codes import provoked
from testlib.stand_ins import async_returning, returning
from tulle import __version__
from tulle.errors import UserError
from tulle.features.gateways import dns as gateway_dns
from tulle.host.containers import netns_lookup
from tulle.mesh.releases import OLDEST_PEER_NAME
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code

ME, GATEWAY = 1, 2
QUERY = dns.message.make_query("example.org", "A")
REDIRECTS = SimpleNamespace(scope=SimpleNamespace())  # the relay registers a callback there
REPLY = dns.message.make_response(QUERY).to_wire()


def relay_and_client(
    monkeypatch: pytest.MonkeyPatch, is_connected: Callable[[int], bool], version: str = __version__
) -> tuple[gateway_dns.GatewayDns, Endpoint]:
    rig = FeatureRig()
    rig.add_host(GATEWAY, version)
    client = rig.kernel.veths.add("web", "10.40.0.1/24")
    monkeypatch.setattr(netns_lookup, "run_inside", async_returning(client.mac))
    rig.core.rpc.call, rig.node.hosts.is_connected = async_returning(REPLY), is_connected
    gateways = SimpleNamespace(to_internet={client.network.name: [GATEWAY]})
    relay = gateway_dns.GatewayDns(rig.core, gateways, SimpleNamespace(), REDIRECTS)
    return relay, client


async def forward(
    monkeypatch: pytest.MonkeyPatch, is_connected: Callable[[int], bool], version: str = __version__
) -> bytes | None:
    relay, client = relay_and_client(monkeypatch, is_connected, version)
    return await relay.forward(client, None, QUERY.to_wire(), tcp=False)


async def test_a_query_waits_while_the_gateways_daemon_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 60)
    is_connected = iter([False, True])
    assert await forward(monkeypatch, lambda _: next(is_connected)) == REPLY


async def test_a_query_fails_if_that_daemon_stays_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 0)
    reply = await forward(monkeypatch, returning(False))
    assert dns.message.from_wire(reply or b"").rcode() == dns.rcode.SERVFAIL


async def test_a_gateway_with_the_previous_release_resolves_the_names_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert await forward(monkeypatch, returning(True), version=f"{OLDEST_PEER_NAME}.0") == REPLY


async def test_status_says_why_until_a_lookup_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 0)
    connected: set[int] = set()
    relay, client = relay_and_client(monkeypatch, connected.__contains__)
    await relay.forward(client, None, QUERY.to_wire(), tcp=False)
    assert "has a reachable daemon" in provoked(Code.GATEWAY_DNS_FAILED, relay.problems())
    connected.add(GATEWAY)
    await relay.forward(client, None, QUERY.to_wire(), tcp=False)
    assert not relay.problems()


async def test_a_gateway_says_that_its_servers_do_not_answer(rig: FeatureRig) -> None:
    upstream = SimpleNamespace(
        forward=async_returning(REPLY), servers=lambda: ["192.0.2.53"], is_silent=False
    )
    gateway = gateway_dns.GatewayDns(rig.core, SimpleNamespace(to_internet={"": [ME]}), upstream, REDIRECTS)
    query = gateway_dns.Query(QUERY.to_wire(), tcp=False)
    assert await gateway._serve(query) == REPLY
    upstream.is_silent = True
    with pytest.raises(UserError, match=r"\(192.0.2.53\) do not answer"):
        await gateway._serve(query)
