"""Which daemon resolves the names of a container behind an internet gateway."""

from unittest.mock import AsyncMock, MagicMock, Mock

import dns.message
import dns.rcode
import pytest
from node.host_rows import host_row

from testlib.problem_codes import provoked
from tulle import __version__
from tulle.errors import UserError
from tulle.features.gateways import dns as gateway_dns
from tulle.host.containers import netns_lookup
from tulle.mesh.releases import OLDEST_PEER_NAME
from tulle.problems import Code

ME, GATEWAY = 1, 2
QUERY = dns.message.make_query("example.org", "A")
REPLY = dns.message.make_response(QUERY).to_wire()


def relay_and_client(
    monkeypatch: pytest.MonkeyPatch, is_connected: Mock, version: str = __version__
) -> tuple[gateway_dns.GatewayDns, Mock]:
    client = Mock(mac="mac")
    monkeypatch.setattr(netns_lookup, "run_inside", AsyncMock(return_value=client.mac))
    core = Mock(rpc=Mock(call=AsyncMock(return_value=REPLY)))
    core.kernel.veths.endpoints.beside.return_value = [client]
    hosts = core.runner.node.hosts = MagicMock(me=ME, is_connected=is_connected)
    hosts.__getitem__.return_value = host_row(GATEWAY, "gateway", version=version)
    relay = gateway_dns.GatewayDns(core, Mock(to_internet={client.network.name: [GATEWAY]}), Mock(), Mock())
    return relay, client


async def forward(
    monkeypatch: pytest.MonkeyPatch, is_connected: Mock, version: str = __version__
) -> bytes | None:
    relay, client = relay_and_client(monkeypatch, is_connected, version)
    return await relay.forward(client, None, QUERY.to_wire(), tcp=False)


async def test_a_query_waits_while_the_gateways_daemon_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 60)
    assert await forward(monkeypatch, Mock(side_effect=[False, True])) == REPLY


async def test_a_query_fails_if_that_daemon_stays_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 0)
    reply = await forward(monkeypatch, Mock(return_value=False))
    assert dns.message.from_wire(reply or b"").rcode() == dns.rcode.SERVFAIL


async def test_a_gateway_with_the_previous_release_resolves_the_names_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert await forward(monkeypatch, Mock(return_value=True), version=f"{OLDEST_PEER_NAME}.0") == REPLY


async def test_status_says_why_until_a_lookup_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 0)
    relay, client = relay_and_client(monkeypatch, is_connected := Mock(return_value=False))
    await relay.forward(client, None, QUERY.to_wire(), tcp=False)
    assert "has a reachable daemon" in provoked(Code.GATEWAY_DNS_FAILED, relay.problems())
    is_connected.return_value = True
    await relay.forward(client, None, QUERY.to_wire(), tcp=False)
    assert not relay.problems()


async def test_a_gateway_says_that_its_servers_do_not_answer() -> None:
    core = MagicMock()
    core.runner.node.hosts.me = ME
    upstream = Mock(forward=AsyncMock(return_value=REPLY), servers=lambda: ["192.0.2.53"], is_silent=False)
    gateway = gateway_dns.GatewayDns(core, Mock(to_internet={"": [ME]}), upstream, Mock())
    query = gateway_dns.Query(QUERY.to_wire(), tcp=False)
    assert await gateway._serve(query) == REPLY
    upstream.is_silent = True
    with pytest.raises(UserError, match=r"\(192.0.2.53\) do not answer"):
        await gateway._serve(query)
