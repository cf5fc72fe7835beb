"""Which `db` a trace from a Compose service tests, if its project has stopped or second copies."""

from collections.abc import Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from testlib.stand_ins import async_returning
from tulle.features.trace import tracer
from tulle.mesh.peername import PeerName, format_name
from tulle.resources.containers.record import ContainerRecord, EndpointRecord, State
from tulle.trace.facts import Found, Location, Trace


@dataclass
class Service:
    """A container on the network shop."""

    name: str
    host: int
    project: str = "shop"
    state: State = State.RUNNING
    is_second_copy: bool = False

    def record(self) -> ContainerRecord:
        names = () if self.is_second_copy else (self.name,)
        address = f"172.18.{self.host}.{len(self.name)}"
        return ContainerRecord(
            host=PeerName(self.host),
            id=f"{self.name}@{self.host}",
            name=f"{self.project}-{self.name}-1",
            project=self.project,
            service=self.name,
            state=self.state,
            is_second_copy=self.is_second_copy,
            endpoints=(
                EndpointRecord(network="shop", addresses=(address,), domain="shop.tulle.", names=names),
            ),
        )


async def traced_from_h1(*databases: Service) -> str:
    """The host of the tested container, or else the advice."""
    services = [Service("web", 1), *databases]

    async def find(peer: str, _subject: object, text: str) -> Found:
        records = (service.record() for service in services)
        locations = [
            Location(
                peer=peer,
                host=f"h{record.host}",
                name=record.name,
                container=record.id,
                address=endpoint.addresses[0],
                network=endpoint.network,
                names=endpoint.complete_names,
            )
            for record in records
            for endpoint in record.endpoints
            if record.runs and format_name(record.host) == peer
            if text in (*endpoint.names, *endpoint.addresses)
        ]
        return Found(locations=locations)

    async def try_call(*request: str) -> tuple[Found, None]:
        return await find(*request), None

    def recorded_containers() -> Sequence[ContainerRecord]:
        return [service.record() for service in services]

    peers = [SimpleNamespace(name=format_name(PeerName(number))) for number in (1, 2)]
    router = SimpleNamespace(name=peers[0].name, peers=peers)
    report = SimpleNamespace(dns=None, ipam=None, hosts=[], kubernetes=False, router=router)
    rpc = SimpleNamespace(
        call=find, try_call=try_call, recorded_containers=recorded_containers, hosts=MagicMock()
    )
    follow = AsyncMock(return_value=Trace(reached=True, steps=[]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tulle.features.trace.search._host", lambda *_: None)
        patch.setattr(tracer.PathTester, "diagnose", follow)
        traces = tracer.Tracer(rpc, async_returning(report), list, list)
        trace = await traces.trace("web", "db", 5432, False)
    return follow.call_args.args[0].end.location.host if follow.called else trace.steps[0].advice


async def test_a_stopped_copy_is_not_started_while_another_host_runs_the_service() -> None:
    stopped = Service("db", 1, state=State.STOPPED)
    assert await traced_from_h1(stopped, Service("db", 2)) == "h2"


async def test_another_projects_service_does_not_replace_a_stopped_one() -> None:
    stopped = Service("db", 1, state=State.STOPPED)
    assert "docker start shop-db-1" in await traced_from_h1(stopped, Service("db", 2, project="staging"))


async def test_a_second_copy_is_not_tested_instead_of_the_service() -> None:
    """It has no DNS names, so no client connects to it."""
    second = Service("db", 1, is_second_copy=True)
    assert await traced_from_h1(second, Service("db", 2)) == "h2"
    assert "docker start shop-db-1" in await traced_from_h1(second, Service("db", 2, state=State.STOPPED))
