"""A project's names on other hosts come from the records, and outlast these hosts and the daemon."""

import json
from collections.abc import Iterable

from msgspec import structs
from node.world import Member, World

from core.containers.records_rig import service
from core.fakes import FakeVeths
from tulle.core.containers.attachments import Attachments
from tulle.core.containers.inventory import Inventory
from tulle.core.containers.project_names import KIND, ProjectNames
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.names.projects import Project
from tulle.networks.host_advertisements import Fact
from tulle.resources.containers.record import ContainerRecord, EndpointRecord, State

WEB = service("web-1")
DB = ContainerRecord(id="db", name="shop-db-1", runtime="docker", project="shop", service="db", aliases=())


class Host:
    """Has the container ``WEB`` of the project "shop". ``other`` is a second host."""

    def __init__(self) -> None:
        self.world, self.disk = World(), dict[str, bytes | None]()
        self.member, self.other = self.world.pair()
        self.channel, self.veths = self.member.node.containers, FakeVeths()
        self.inventory = Inventory(self.veths.endpoints)
        self.inventory.put(WEB)
        self.endpoint = self.veths.add(WEB.id, "10.40.0.1/24")
        self.advertised: list[bool] = []
        self.start_daemon()

    def start_daemon(self) -> None:
        self.channel.departure_listeners.clear()
        records = [Record(KIND, key, value) for key, value in self.disk.items() if value]
        self.projects = ProjectNames(
            self.member.node, self.inventory, Attachments(), self._advertise, "tulle", records, self._keep
        )
        self.projects.start()

    def _advertise(self, _source: str, facts: Iterable[Fact]) -> None:
        self.advertised.append(bool(facts))

    def _keep(self, record: Save) -> None:
        self.disk[record.key] = record.value

    def runs_on(self, member: Member, record: ContainerRecord) -> None:
        member.node.containers.put(record)
        self.world.pass_time(1)

    def remove(self, member: Member) -> None:
        self.channel.erase(member.node.mesh.self_name)

    @property
    def project(self) -> Project:
        self.projects.records_changed({"shop"})
        return self.projects.project_of(self.endpoint)


def test_a_name_stays_until_its_container_is_removed() -> None:
    host = Host()
    for state in State:
        host.runs_on(host.other, structs.replace(DB, state=state, aliases=("SQL",)))
        assert host.project == Project("shop", frozenset({"web", "db", "sql"}), frozenset({"web", "shop-db"}))
    host.other.node.containers.remove(DB.id)
    host.world.pass_time(1)
    assert (host.project.names, host.disk) == ({"web"}, {})


def test_the_aliases_of_a_host_with_the_previous_release_are_its_further_names() -> None:
    host = Host()
    endpoint = EndpointRecord(names=("shop-db-1", "db", "sql", "0123456789ab", "x.tulle.internal."))
    host.runs_on(host.other, structs.replace(DB, aliases=None, endpoints=(endpoint,)))
    assert host.project.names == {"web", "db", "sql"}


def test_a_new_replica_changes_nothing() -> None:
    host, calls = Host(), list[None]()
    host.projects.listeners.append(lambda: calls.append(None))
    for number in (1, 2):
        host.runs_on(host.other, structs.replace(DB, id=f"db{number}", name=f"shop-db-{number}"))
        host.projects.records_changed({"shop", "blog"})
    assert len(calls) == 1


def test_the_names_of_a_removed_host_stay_until_another_host_has_them() -> None:
    host = Host()
    host.runs_on(host.other, structs.replace(DB, aliases=("sql",)))
    host.runs_on(host.other, structs.replace(DB, id="other", project="blog"))
    host.world.kill(host.other)
    host.remove(host.other)
    host.start_daemon()
    assert host.project.names == {"web", "db", "sql"}
    third = host.world.add(3)
    host.world.join(third, host.member)
    host.runs_on(third, DB)
    assert host.project.names == {"web", "db", "sql"}
    assert {key: json.loads(value) for key, value in host.disk.items()} == {"shop": {"2": ["sql"]}}
    host.inventory.remove(WEB.id)
    host.start_daemon()
    assert host.disk == {"shop": None}


def test_what_the_previous_release_has_stored_about_a_member_is_dropped() -> None:
    host = Host()
    host.world.pass_time(1)
    host.disk["shop"] = json.dumps({"2": ["db", "@shop-db"], "9": ["cache"]}).encode()
    host.start_daemon()
    assert host.project.names == {"web", "cache"}


def test_only_changes_are_advertised() -> None:
    host = Host()
    host.projects.update(WEB, WEB)
    host.veths.endpoints.remove(host.endpoint.veth)
    for _ in range(2):
        host.projects.update(WEB, WEB)
    assert host.advertised == [True, False]
