"""The names that a Compose project has on other hosts outlast these hosts, and a restart of the daemon."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

from core.fakes import FakeVeths
from testlib.stand_ins import UNUSED, returning
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.core.containers.project_names import KIND, ProjectNames
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.resources.labels import Labels

WEB = ContainerInfo(
    id="a" * 64,
    runtime=Runtime.DOCKER,
    name="shop-web-1",
    labels=Labels(project="shop", service="web"),
)
Disk = dict[str, bytes | None]
MEMBER = 100
"""The only other host that still belongs to the cluster."""


def names_after_start(
    disk: Disk, advertised: dict[int, set[str]], *containers: ContainerInfo
) -> frozenset[str]:
    def keep(record: Save) -> None:
        disk[record.key] = record.value

    node, inventory = Mock(), Mock(__iter__=lambda _: iter(containers), of=lambda _: WEB)
    node.hosts.all.return_value = [SimpleNamespace(id=MEMBER)]
    node.networks.hosts.project_entries.return_value = advertised
    records = [Record(KIND, key, value) for key, value in disk.items() if value]
    projects = ProjectNames(node, inventory, UNUSED, returning(None), "tulle", records, keep)
    projects.start()
    return projects.project_of(FakeVeths().add("web", "10.40.0.1/24")).names


def test_a_name_stays_until_its_host_gives_it_up() -> None:
    disk: Disk = {}
    assert names_after_start(disk, {1: {"db"}}, WEB) == {"web", "db"}
    assert names_after_start(disk, {}, WEB) == {"web", "db"}
    assert names_after_start(disk, {1: set()}, WEB) == {"web"}
    assert disk == {"shop": None}


def test_replaced_hosts_and_removed_projects_leave_nothing() -> None:
    disk: Disk = {}
    for host in range(1, 10):
        names_after_start(disk, {host: {"db", f"@{host:012x}"}}, WEB)
    assert disk["shop"] is not None
    assert json.loads(disk["shop"]).keys() == {"9"}
    names_after_start(disk, {})
    assert disk == {"shop": None}


def test_only_a_failed_member_keeps_the_ids_of_its_containers() -> None:
    disk: Disk = {}
    names_after_start(disk, {1: {"db", "cache", "@1"}, MEMBER: {"db", "@2"}}, WEB)
    assert names_after_start(disk, {}, WEB) == {"web", "db", "cache"}
    stored = {host: set(words) for host, words in json.loads(disk["shop"] or b"").items()}
    assert stored == {"1": {"cache"}, str(MEMBER): {"db", "@2"}}


def test_only_changes_are_advertised() -> None:
    advertise, inventory = Mock(), Mock(endpoints_of=Mock(return_value=[]))
    projects = ProjectNames(SimpleNamespace(networks=None), inventory, UNUSED, advertise, "tulle", [], UNUSED)
    projects.update(None, WEB)
    advertise.assert_not_called()
    for endpoints in ([UNUSED], [UNUSED], [], []):
        inventory.endpoints_of.return_value = endpoints
        projects.update(WEB, WEB)
    assert [bool(call.args[1]) for call in advertise.call_args_list] == [True, False]
