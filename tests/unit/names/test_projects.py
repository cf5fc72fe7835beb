"""A container's record, not its name, tells its project."""

from ipaddress import IPv4Address

import pytest
from msgspec import structs

from testlib.known_containers import KnownContainers, running
from tulle.mesh.peername import PeerName
from tulle.names.projects import Project
from tulle.resources.containers.record import ContainerRecord

SHOP, ADDRESS = Project("shop", frozenset({"db"})), int(IPv4Address("10.32.0.1"))


def container(project: str, *names: str, holder: str = "docker:1") -> ContainerRecord:
    record = running("db", "10.32.0.1", project=project)
    endpoint = structs.replace(record.endpoints[0], names=("db", *names), holder=holder)
    return structs.replace(record, endpoints=(endpoint,))


@pytest.mark.parametrize(
    ("project", "name"), [("shop", "postgres"), ("blog", "shop-db-1"), ("", "shop-db-1")]
)
def test_the_record_decides(project: str, name: str) -> None:
    directory = KnownContainers(container(project, name, "0123456789ab")).directory
    assert SHOP.includes(directory, ADDRESS) == (project == "shop") != SHOP.excludes(directory, ADDRESS)
    assert not Project().includes(directory, ADDRESS)


def test_a_name_that_a_user_has_chosen_applies_to_all_projects() -> None:
    assert not SHOP.excludes(KnownContainers(container("blog")).directory, ADDRESS)


@pytest.mark.parametrize(("holder", "host"), [("docker:2", 1), ("docker:1", 2)])
def test_a_new_container_does_not_inherit_the_project_of_an_outdated_record(holder: str, host: int) -> None:
    known = KnownContainers(container("shop", "0123456789ab"))
    known.withdraw_names("10.32.0.1")
    known.add_names(structs.replace(container("blog", "ba9876543210", holder=holder), host=PeerName(host)))
    assert SHOP.excludes(known.directory, ADDRESS)


def test_a_record_that_arrives_after_the_names_is_a_change_of_these_names() -> None:
    known, record = KnownContainers(), container("shop", "0123456789ab")
    known.add_names(record)
    changes, generation = known.directory.subscribe(), known.directory.generation
    known.endpoints.replace(None, record)
    assert changes == set(known.directory.at(ADDRESS))
    assert known.directory.generation > generation
