"""When a host claims a published port for a project, and when it gives the port up."""

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from core.containers.records_rig import service
from msgspec import structs

from features.claims.claims_site import Site as ClaimsSite
from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.features.claims import own_claims
from tulle.features.published_ports.labels import PublishLabels
from tulle.features.published_ports.ownership import PortOwnership
from tulle.features.published_ports.port_status import OpenPorts
from tulle.networks.endpoints import Endpoint
from tulle.node.hosts import Role
from tulle.resources.containers.claims import KEPT_SECONDS, ending
from tulle.resources.containers.port_owners import new_claim
from tulle.resources.containers.port_plan import KEPT_WITHOUT_PROJECT
from tulle.resources.containers.record import ClaimKind, ContainerRecord
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import services

HTTPS = Port("tcp", 443)


def web(project: str, label: str = "443", **fields: object) -> ContainerInfo:
    container = service("web-1", project, {"tulle.publish": label}, **fields)
    return structs.replace(container, id=f"{project}-web", name=f"{project}-web")


class Site(ClaimsSite):
    """Each project has a network of its own."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        rig, self.time = self.rig, 0.0
        self._labels = PublishLabels(rig.containers, rig.node, OpenPorts([range(1, 65536)], []))
        self.ownership = PortOwnership(rig.node, rig.records)
        self.completers.append(self._complete)
        self._endpoints: dict[str, Endpoint] = {}

    def _complete(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        record = self.ownership.complete_record(self._labels.complete_record(container, record))
        backends = (structs.replace(endpoint, is_backend=True) for endpoint in record.endpoints)
        return structs.replace(record, endpoints=tuple(backends))

    def describe(self, container: ContainerInfo) -> None:
        self.rig.inventory.put(container)

    def start(self, container: ContainerInfo) -> None:
        self.describe(container)
        self._endpoints[container.id] = self.rig.connect(container.id, container.labels.project)

    async def run(self, container: ContainerInfo) -> None:
        """Start it, whether or not that would be refused."""
        self.start(container)
        await self.wait(0)

    async def remove(self, container: ContainerInfo) -> None:
        self.rig.disconnect(self._endpoints.pop(container.id))
        self.rig.inventory.remove(container.id)
        await self.wait(0)

    async def wait(self, seconds: float) -> None:
        """Deliver the node's events until they cause no more."""
        self.time, channel, seen = self.time + seconds, self.rig.channel, -1
        while seen != (seen := channel.generation):
            self.ownership.claims_changed()
            self.feature.shared_state_changed()
            await self.idle()

    def refusal(self, project: str, label: str = "443") -> str:
        return self.ownership.refusal(web(project, label, state=RunState.STOPPED))

    def claims(self) -> list[str]:
        return [claim.project for claim in self.own(ClaimKind.PORT)]

    def served_by(self) -> str:
        """The project whose backends get new connections; "" if none does."""
        catalog = PortCatalog.of(self.rig.nameserver, self.rig.channel)
        found = services(catalog, {}, catalog.ports, (), lambda _: True).get(HTTPS)
        return found.name.removeprefix("web.") if found is not None and found.targets else ""

    async def hear_claim(self, project: str, **fields: int) -> None:
        self.hear(structs.replace(new_claim(HTTPS, project), **fields))
        await self.wait(0)

    async def hand_over(self, project: str) -> None:
        await self.feature._commands.claim(project, [], [HTTPS])
        await self.wait(0)


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> AsyncIterator[Site]:
    made = Site(tmp_path)
    monkeypatch.setattr(own_claims, "time", SimpleNamespace(monotonic=lambda: made.time))
    async with made.running():
        yield made


@pytest.mark.parametrize("label", ["443", "80,443:8443/affinity", "440-449", "127.0.0.1:443"])
@pytest.mark.parametrize("project", ["staging", ""])
async def test_another_projects_port_is_refused_in_any_form(site: Site, project: str, label: str) -> None:
    await site.run(web("shop"))
    assert "belongs to the project shop" in site.refusal(project, label)
    assert site.refusal("shop", label) == site.refusal(project, "443/udp,444") == ""


async def test_a_podman_container_is_refused_although_it_counts_as_running_while_it_starts(
    site: Site,
) -> None:
    await site.run(web("shop"))
    site.describe(web("staging"))
    assert "belongs to the project shop" in site.ownership.refusal(web("staging"))
    await site.run(web("staging"))
    assert site.ownership.refusal(web("staging")) == "", "it can be connected to a further network"


async def test_another_projects_running_container_waits_until_the_claim_ends(site: Site) -> None:
    await site.run(web("shop"))
    await site.run(web("staging"))
    await site.remove(web("shop"))
    assert site.served_by() == ""


async def test_a_port_is_free_some_minutes_after_the_last_container_was_removed(site: Site) -> None:
    await site.run(web("shop"))
    site.describe(web("shop", state=RunState.STOPPED))
    await site.wait(0)
    await site.wait(2 * KEPT_SECONDS)
    await site.remove(web("shop"))
    await site.wait(KEPT_SECONDS - 1)
    assert site.refusal("staging")
    await site.wait(1)
    assert not site.refusal("staging")
    own = site.feature._own
    assert not any((own._ledger._owners, own._deadlines, own._ports._followed, own._ports._requested))


async def test_a_project_that_runs_anyway_waits_until_the_port_is_free(site: Site) -> None:
    site.start(web("shop"))
    await site.run(web("another"))  # both ran before the upgrade
    assert (site.claims(), len(site.ownership.problems())) == (["shop"], 1)
    await site.remove(web("shop"))
    assert site.served_by() == ""
    await site.run(web("shop"))
    assert site.served_by() == "shop"
    await site.remove(web("shop"))
    await site.wait(KEPT_SECONDS)
    assert (site.served_by(), site.claims(), site.ownership.problems()) == ("another", ["another"], [])


async def test_the_previous_project_serves_until_the_new_owner_is_ready(site: Site) -> None:
    await site.run(web("old"))
    await site.hand_over("new")
    assert site.refusal("new") == site.refusal("old") == ""
    await site.run(web("new", healthy=False))
    assert site.served_by() == "old"
    site.describe(web("new"))
    await site.wait(0)
    assert (site.served_by(), site.claims()) == ("new", ["new"])
    await site.remove(web("new"))
    assert (site.served_by(), bool(site.refusal("old"))) == ("", True)


async def test_a_newcomer_stops_serving_even_while_the_established_project_has_no_backend(site: Site) -> None:
    await site.run(web("staging"))
    await site.hear_claim("shop", tenure=1)
    assert (site.served_by(), site.claims()) == ("", [])
    assert "project shop" in site.refusal("staging")


async def test_a_winning_claim_ages_and_then_rests(site: Site) -> None:
    await site.run(web("shop"))
    for _ in range(20):
        await site.wait(1e7)
    assert not site.feature._own._deadlines
    await site.hear_claim("staging", tenure=5)
    assert "project shop" in site.refusal("staging")


async def test_a_replica_takes_the_rank_of_its_project(site: Site) -> None:
    await site.hear_claim("shop", generation=3, tenure=4)
    await site.run(web("shop"))
    assert {(each.generation, each.tenure) for each in site.rig.channel.claims(ClaimKind.PORT)} == {(3, 4)}


async def test_a_project_on_an_ephemeral_host_keeps_its_port_while_it_runs(site: Site) -> None:
    site.role = Role.EPHEMERAL
    await site.run(web("shop"))
    assert site.claims() == []
    assert "project shop" in site.refusal("staging")
    assert "project claim" not in site.refusal("staging")


async def test_the_first_command_of_a_refusal_does_not_take_the_port_from_its_owner(site: Site) -> None:
    await site.run(web("shop"))
    assert site.refusal("staging").split("`")[1] == "tulle project ls"


async def test_a_container_without_a_project_keeps_its_port_through_a_restart(site: Site) -> None:
    await site.run(web(""))
    assert not site.refusal("trial")
    await site.run(web("trial"))
    await site.remove(web(""))
    await site.wait(KEPT_WITHOUT_PROJECT - 1)
    assert (site.served_by(), site.claims(), site.refusal("")) == ("", [""], "")
    await site.wait(1)
    assert (site.served_by(), site.claims()) == ("trial", ["trial"])


async def test_a_released_port_is_free_immediately(site: Site) -> None:
    await site.run(web("shop"))
    await site.remove(web("shop"))
    assert "`tulle project release shop --port 443/tcp`" in site.refusal("")
    site.rig.channel.claim(ending(site.rig.channel.claims(ClaimKind.PORT)[0], is_released=True))
    assert not site.refusal("")
    await site.wait(0)
    assert site.claims() == []
    await site.run(web("shop"))
    assert site.claims() == ["shop"]
