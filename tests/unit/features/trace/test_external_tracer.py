"""Which port a trace from an external client tests."""

from ipaddress import IPv4Address
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.features.published_ports.port_status import PortStatus
from tulle.features.trace import external_tracer
from tulle.resources.published_ports import Backend, Port
from tulle.trace.facts import Found, Interface, Location

WEB = Location(peer="02:00:00:00:00:01", host="h1", name="web", container="1", address="10.32.0.1")


@pytest.mark.parametrize("number", [8005, 9005])
async def test_a_port_in_a_range(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external_tracer, "nicknames", lambda _: {})
    status = PortStatus(Port("tcp", 8000, 10), Mock(targets={Backend(IPv4Address(WEB.address), 9000)}))
    rpc = AsyncMock()
    rpc.call.return_value, rpc.try_call.return_value = Found(locations=[WEB]), (Interface(port="open"), None)
    tracer = external_tracer.ExternalTracer(rpc, lambda: [status])
    trace = await tracer.from_client(Mock(router=Mock(peers=[])), "192.0.2.1", [WEB], number, udp=False)
    assert trace.steps[-1].text == "port 9005 is open"
