"""Which port a trace from an external client tests."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from testlib.stand_ins import UNUSED
from tulle.features.published_ports.port_status import PortStatus
from tulle.features.trace import external_tracer
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend
from tulle.trace.external import unpublished
from tulle.trace.facts import Found, IngressState, Interface, Location

WEB = Location(peer="02:00:00:00:00:01", host="h1", name="web", container="1", address="10.32.0.1")


@pytest.mark.parametrize("number", [8005, 9005])
async def test_a_port_in_a_range(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external_tracer, "nicknames", lambda _: {})
    status = PortStatus(
        Port("tcp", 8000, 10), SimpleNamespace(targets={Backend(IPv4Address(WEB.address), 9000)})
    )
    rpc = AsyncMock()
    rpc.call.return_value, rpc.try_call.return_value = Found(locations=[WEB]), (Interface(port="open"), None)
    tracer = external_tracer.ExternalTracer(rpc, lambda: [status])
    trace = await tracer.from_client(
        SimpleNamespace(router=SimpleNamespace(name="", peers=[])), "192.0.2.1", [WEB], number, udp=False
    )
    assert trace.steps[-1].text == "port 9005 is open"


async def test_hosts_with_one_name_are_all_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external_tracer, "nicknames", lambda _: {"a": "ubuntu", "b": "ubuntu"})
    status, rpc = PortStatus(Port("tcp", 80), SimpleNamespace(name="web", targets=())), AsyncMock()
    rpc.try_call.side_effect = [(IngressState(problem="in use"), None), (IngressState(), None)]
    report = SimpleNamespace(
        router=SimpleNamespace(name="", peers=[SimpleNamespace(name=peer) for peer in "ab"])
    )
    web = structs.replace(WEB, names=["web.tulle.internal"])
    tracer = external_tracer.ExternalTracer(rpc, lambda: [status])
    trace = await tracer.from_client(report, "192.0.2.1", [web], 80, udp=False)
    assert "is not open: in use" in [step.text for step in trace.steps]


@pytest.mark.parametrize(("published", "is_its_port"), [("web", False), ("web.shop", True)])
async def test_a_namesake_on_the_shared_network(published: str, is_its_port: bool) -> None:
    status = PortStatus(Port("tcp", 80), SimpleNamespace(name=published, targets=()))
    web = structs.replace(WEB, network="shop", names=["web.shop.tulle.internal"])
    tracer = external_tracer.ExternalTracer(UNUSED, lambda: [status])
    trace = await tracer.from_client(
        SimpleNamespace(hosts=[], router=SimpleNamespace(name="", peers=[])),
        "192.0.2.1",
        [web],
        80,
        udp=False,
    )
    assert (trace != unpublished(web, "80/tcp", [])) == is_its_port
