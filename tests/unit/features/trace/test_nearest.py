"""Which replica a trace to `nearest.NAME` follows, if the command runs on another host than its start."""

from collections.abc import Sequence
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from testlib.stand_ins import async_returning
from tulle.errors import UserError
from tulle.features.trace import search, tracer
from tulle.report.schema import DnsEntry, DnsReport
from tulle.trace.facts import DnsAnswer, Found, Location, Trace

H1, H2 = "02:00:00:00:00:01", "02:00:00:00:00:02"
NAME = "cache.tulle.internal."
REPLICAS = [
    Location(
        peer=peer, host=f"h{n}", name=f"cache-{n}", container=f"{n}", address=f"10.32.0.{n}", names=[NAME]
    )
    for n, peer in enumerate((H1, H2), start=1)
]


async def traced_from_h1(start: Location, drained: Sequence[str] = ()) -> Location:
    """The destination of the trace. A container's lookup returns the replica of its own host."""

    async def find(text: str) -> Found:
        matches = [replica for replica in REPLICAS if text in ("cache", replica.address)]
        return Found(locations=[start] if text == start.name else matches[:1])

    entries = [
        DnsEntry(hostname=NAME, origin=replica.peer, container_id=replica.container, address=replica.address)
        for replica in REPLICAS
    ]
    dns = DnsReport(domain="tulle.internal.", address="", ttl=1, entries=entries, drained_hosts=[*drained])
    report = SimpleNamespace(dns=dns, kubernetes=False, router=SimpleNamespace(name=H1))
    answer = DnsAnswer(addresses=[replica.address for replica in REPLICAS if replica.peer == start.peer])
    rpc = SimpleNamespace(try_call=async_returning((answer, None)), recorded_containers=list)
    follow = AsyncMock(return_value=Trace(reached=True, steps=[]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(search.Search, "find", staticmethod(find))
        patch.setattr(tracer.PathTester, "diagnose", follow)
        traces = tracer.Tracer(rpc, async_returning(report), list, list)
        await traces.trace(start.name, "nearest.cache", None, False)
    return follow.call_args.args[0].end.location


@pytest.mark.parametrize(
    ("start", "drained", "expected"), [(H2, [], H2), (H1, [], H1), (H1, [H1], H2), (H2, [H1, H2], H2)]
)
async def test_from_a_host(start: str, drained: list[str], expected: str) -> None:
    host = Location(peer=start, host="start", name="start")
    assert (await traced_from_h1(host, drained)).peer == expected


async def test_a_replica_is_its_own_nearest() -> None:
    with pytest.raises(UserError, match=r"cache-2 and nearest\.cache are the same"):
        await traced_from_h1(REPLICAS[1])
