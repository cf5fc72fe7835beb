"""Which daemon resolves the names of a container behind an internet gateway."""

from unittest.mock import AsyncMock, MagicMock, Mock

import dns.message
import dns.rcode
import pytest

from tulle.features.gateways import dns as gateway_dns
from tulle.host.containers import netns_lookup

ME, GATEWAY = 1, 2
QUERY = dns.message.make_query("example.org", "A")
REPLY = dns.message.make_response(QUERY).to_wire()


async def forward(
    monkeypatch: pytest.MonkeyPatch, is_connected: Mock, is_current: bool = True
) -> bytes | None:
    client = Mock(mac="mac")
    monkeypatch.setattr(netns_lookup, "run_inside", AsyncMock(return_value=client.mac))
    core = Mock(rpc=Mock(call=AsyncMock(return_value=REPLY)))
    core.kernel.veths.endpoints.beside.return_value = [client]
    hosts = core.runner.node.hosts = MagicMock(me=ME, is_connected=is_connected)
    hosts.__getitem__.return_value = Mock(id=GATEWAY, is_current=is_current)
    relay = gateway_dns.GatewayDns(core, Mock(to_internet={client.network.name: [GATEWAY]}), Mock(), Mock())
    return await relay.forward(client, None, QUERY.to_wire(), tcp=False)


async def test_a_query_waits_while_the_gateways_daemon_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 60)
    assert await forward(monkeypatch, Mock(side_effect=[False, True])) == REPLY


async def test_a_query_fails_if_that_daemon_stays_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_dns, "RESTART_TIMEOUT", 0)
    reply = await forward(monkeypatch, Mock(return_value=False))
    assert dns.message.from_wire(reply or b"").rcode() == dns.rcode.SERVFAIL


async def test_the_hosts_servers_answer_while_the_gateway_runs_the_previous_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert await forward(monkeypatch, Mock(return_value=True), is_current=False) is None
