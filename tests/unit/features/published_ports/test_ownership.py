"""When a host claims a published port for a project, and when it gives the port up."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from core.containers.records_rig import DOMAIN, ME, RecordsRig, service
from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.node.runner import now
from tulle.features.published_ports.labels import PublishLabels
from tulle.features.published_ports.ownership import KEPT_WITHOUT_PROJECT, PortOwnership
from tulle.features.published_ports.port_status import OpenPorts
from tulle.host.concurrency import timers
from tulle.mesh.peername import PeerName
from tulle.networks.endpoints import Endpoint
from tulle.node.hosts import Role
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.claims import KEPT_SECONDS, ending
from tulle.resources.containers.port_owners import PortOwners, new_claim
from tulle.resources.containers.record import ClaimKind, ContainerRecord, HostRecord
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import services

HTTPS, OTHER_HOST = Port("tcp", 443), PeerName(2)


def web(project: str, label: str = "443", **fields: object) -> ContainerInfo:
    container = service("web-1", project, {"tulle.publish": label}, **fields)
    return structs.replace(container, id=f"{project}-web", name=f"{project}-web")


class Site:
    """One host. Each project has a network of its own."""

    def __init__(self) -> None:
        self.rig = rig = RecordsRig()
        self.time, self.role, self.hosts = 0.0, Role.PERMANENT, [ME]
        rig.node.hosts = Mock(
            __getitem__=lambda *_: Mock(role=self.role), all=lambda: [Mock(id=host) for host in self.hosts]
        )
        self._labels = PublishLabels(rig.containers, rig.node.settings, OpenPorts([range(1, 65536)], []))
        self.ownership = PortOwnership(rig.runner, rig.records)
        rig.completers.append(self._complete)
        self._endpoints: dict[str, Endpoint] = {}

    def _complete(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        record = self.ownership.complete_record(self._labels.complete_record(container, record))
        backends = (structs.replace(endpoint, is_backend=True) for endpoint in record.endpoints)
        return structs.replace(record, endpoints=tuple(backends))

    def describe(self, container: ContainerInfo) -> None:
        self.ownership.container_changed(container.id, container)
        self.rig.inventory.put(container)

    def run(self, container: ContainerInfo, reconcile: bool = True) -> None:
        """Start it, whether or not that would be refused."""
        self.describe(container)
        self._endpoints[container.id] = self.rig.connect(container.id, container.labels.project)
        if reconcile:
            self.wait(0)

    def remove(self, container: ContainerInfo) -> None:
        self.rig.disconnect(self._endpoints.pop(container.id))
        self.ownership.container_changed(container.id, None)
        self.rig.inventory.remove(container.id)
        self.wait(0)

    def wait(self, seconds: float) -> None:
        self.time += seconds
        for _ in range(3):
            self.ownership._reconcile()

    def refusal(self, project: str, label: str = "443") -> str:
        return self.ownership.refusal(web(project, label, state=RunState.STOPPED))

    def claims(self) -> list[str]:
        return [claim.project for claim in self.rig.channel.claims(ClaimKind.PORT) if claim.host == ME]

    def served_by(self) -> str:
        """The project whose backends get new connections; "" if none does."""
        directory = self.rig.nameserver.directory
        found = services(directory, DOMAIN, {}, directory.services, (), lambda _: True).get(HTTPS)
        return found.name.removeprefix("web.") if found is not None and found.targets else ""

    def hear_claim(self, project: str, **fields: int) -> None:
        other = ContainersChannel(HostRecord(host=OTHER_HOST))
        other.claim(structs.replace(new_claim(HTTPS, project), **fields))
        for payload in other.encode_all("weave", now()):
            self.rig.channel.merge("weave", payload, OTHER_HOST, False, now())
        self.wait(0)

    def hand_over(self, project: str) -> None:
        self.rig.channel.claim(PortOwners(self.rig.channel.claims(ClaimKind.PORT)).takeover(HTTPS, project))
        self.wait(0)


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site()
    monkeypatch.setattr(timers, "time", SimpleNamespace(monotonic=lambda: made.time))
    return made


@pytest.mark.parametrize("label", ["443", "80,443:8443/affinity", "440-449", "127.0.0.1:443"])
@pytest.mark.parametrize("project", ["staging", ""])
def test_another_projects_port_is_refused_in_any_form(site: Site, project: str, label: str) -> None:
    site.run(web("shop"))
    assert "belongs to the project shop" in site.refusal(project, label)
    assert site.refusal("shop", label) == site.refusal(project, "443/udp,444") == ""


def test_a_podman_container_is_refused_although_it_counts_as_running_while_it_starts(site: Site) -> None:
    site.run(web("shop"))
    site.describe(web("staging"))
    assert "belongs to the project shop" in site.ownership.refusal(web("staging"))
    site.run(web("staging"))
    assert site.ownership.refusal(web("staging")) == "", "it can be connected to a further network"


def test_another_projects_running_container_waits_until_the_claim_ends(site: Site) -> None:
    site.run(web("shop"))
    site.run(web("staging"))
    site.remove(web("shop"))
    assert site.served_by() == ""


def test_a_port_is_free_some_minutes_after_the_last_container_was_removed(site: Site) -> None:
    site.run(web("shop"))
    site.describe(web("shop", state=RunState.STOPPED))
    site.wait(0)
    site.wait(2 * KEPT_SECONDS)
    site.remove(web("shop"))
    site.wait(KEPT_SECONDS - 1)
    assert site.refusal("staging")
    site.wait(1)
    assert not site.refusal("staging")


def test_a_project_that_runs_anyway_waits_until_the_port_is_free(site: Site) -> None:
    site.run(web("shop"), reconcile=False)
    site.run(web("another"))  # both ran before the upgrade
    assert (site.claims(), len(site.ownership.problems())) == (["shop"], 1)
    site.remove(web("shop"))
    assert site.served_by() == ""
    site.run(web("shop"))
    assert site.served_by() == "shop"
    site.remove(web("shop"))
    site.wait(KEPT_SECONDS)
    assert (site.served_by(), site.claims(), site.ownership.problems()) == ("another", ["another"], [])


def test_the_previous_project_serves_until_the_new_owner_is_ready(site: Site) -> None:
    site.run(web("old"))
    site.hand_over("new")
    assert site.refusal("new") == site.refusal("old") == ""
    site.run(web("new", healthy=False))
    assert site.served_by() == "old"
    site.describe(web("new"))
    site.wait(0)
    assert (site.served_by(), site.claims()) == ("new", ["new"])
    site.remove(web("new"))
    assert (site.served_by(), bool(site.refusal("old"))) == ("", True)


def test_a_newcomer_stops_serving_even_while_the_established_project_has_no_backend(site: Site) -> None:
    site.run(web("staging"))
    site.hear_claim("shop", tenure=1)
    assert (site.served_by(), site.claims()) == ("", [])
    assert "project shop" in site.refusal("staging")


def test_a_winning_claim_ages_and_then_rests(site: Site) -> None:
    site.run(web("shop"))
    for _ in range(20):
        site.wait(1e7)
    assert site.ownership._reconcile() is None
    site.hear_claim("staging", tenure=5)
    assert "project shop" in site.refusal("staging")


def test_a_replica_takes_the_rank_of_its_project(site: Site) -> None:
    site.hear_claim("shop", generation=3, tenure=4)
    site.run(web("shop"))
    assert {(each.generation, each.tenure) for each in site.rig.channel.claims(ClaimKind.PORT)} == {(3, 4)}


def test_a_project_without_a_claim_keeps_its_port_while_it_runs(site: Site) -> None:
    """As on a host with 0.15."""
    site.role = Role.EPHEMERAL
    site.run(web("shop"))
    assert site.claims() == []
    assert "project shop" in site.refusal("staging")


def test_a_project_that_has_queued_claims_nothing_while_a_host_runs_an_older_version(site: Site) -> None:
    site.hosts.append(OTHER_HOST)
    site.run(web("shop"), reconcile=False)
    site.run(web("staging"), reconcile=False)
    site.remove(web("shop"))  # or its host is unreachable
    assert (site.served_by(), site.claims()) == ("staging", [])
    site.hosts.remove(OTHER_HOST)
    site.wait(0)
    assert site.claims() == ["staging"]


def test_a_container_without_a_project_keeps_its_port_through_a_restart(site: Site) -> None:
    site.run(web(""))
    assert not site.refusal("trial")
    site.run(web("trial"))
    site.remove(web(""))
    site.wait(KEPT_WITHOUT_PROJECT - 1)
    assert (site.served_by(), site.claims(), site.refusal("")) == ("", [""], "")
    site.wait(1)
    assert (site.served_by(), site.claims()) == ("trial", ["trial"])


def test_a_released_port_is_free_immediately(site: Site) -> None:
    site.run(web("shop"))
    site.remove(web("shop"))
    assert "`tulle project release shop --port 443/tcp`" in site.refusal("")
    site.rig.channel.claim(ending(site.rig.channel.claims(ClaimKind.PORT)[0], is_released=True))
    assert not site.refusal("")
    site.wait(0)
    assert site.claims() == []
    site.run(web("shop"))
    assert site.claims() == ["shop"]
