"""A container's record follows the inventory and its endpoints, and its DNS records follow the record."""

import math
from unittest.mock import Mock

import pytest
from msgspec import structs

from core.containers.records_rig import RecordsRig, service
from testlib.problem_codes import provoked_alone
from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime
from tulle.features.discovery.feature import Discovery
from tulle.host.concurrency import failures
from tulle.instant import Instant
from tulle.names.readiness import Reason
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code
from tulle.resources.containers.record import ContainerRecord, State

WEB = service("web-1")


def start(rig: RecordsRig, container: ContainerInfo = WEB, name: str = "web") -> Endpoint:
    """Like Podman's plugin, which registers the names with the address."""
    rig.inventory.put(container)
    endpoint = rig.connect(container.id, "shop")
    rig.names.put(container.id, f"{name}.shop.tulle.internal.", [endpoint.addresses[0].ip])
    rig.records._follow_names()
    return endpoint


def with_identities() -> RecordsRig:
    rig = RecordsRig()
    core = Mock(containers=rig.containers, inventory=rig.inventory, names=rig.names)
    rig.completers.append(Discovery(core).complete_record)
    return rig


def test_a_record_lasts_from_the_first_endpoint_until_the_container_is_removed() -> None:
    rig = RecordsRig()
    rig.inventory.put(WEB)
    assert rig.record(WEB.id) is None
    endpoint = start(rig)
    running = rig.record(WEB.id)
    assert (running.project, running.service, running.runs) == ("shop", "web", True)
    assert [(each.network, each.addresses, each.names) for each in running.endpoints] == [
        ("shop", ("10.5.0.1",), ("web",))
    ]
    rig.inventory.put(structs.replace(WEB, state=RunState.STOPPED))
    rig.disconnect(endpoint)
    stopped = rig.record(WEB.id)
    assert (stopped.state, stopped.endpoints[0].names) == (State.STOPPED, ("web",))
    rig.inventory.remove(WEB.id)
    assert rig.record(WEB.id) is None


def test_a_container_that_runs_on_without_tulle_has_no_record() -> None:
    rig = RecordsRig()
    rig.disconnect(start(rig))
    assert rig.record(WEB.id) is None


def test_a_namespace_has_a_record_while_it_is_attached() -> None:
    rig = RecordsRig()
    endpoint = rig.connect("netns:box")
    rig.names.put("netns:box", "_unhealthy.box.tulle.internal.", [endpoint.addresses[0].ip])
    rig.records._follow_names()
    assert rig.record("netns:box").endpoints[0].names == ("box",)
    assert rig.names_of("netns:box") == {"_unhealthy.box"}
    rig.disconnect(endpoint)
    assert rig.record("netns:box") is None


def test_names_follow_the_readiness() -> None:
    rig = RecordsRig()
    start(rig)
    rig.inventory.put(structs.replace(WEB, healthy=False))
    assert (rig.record(WEB.id).not_ready, rig.names_of(WEB.id)) == (
        Reason.HEALTH_CHECK,
        {"_unhealthy.web.shop"},
    )
    rig.inventory.put(WEB)
    assert rig.names_of(WEB.id) == {"web.shop"}


def test_a_second_copy_has_no_names_until_it_is_the_only_copy() -> None:
    rig = RecordsRig()
    start(rig)
    rig.completers.append(lambda _, record: structs.replace(record, is_second_copy=True))
    for _ in range(2):
        rig.records.refresh(WEB.id)
        assert rig.names_of(WEB.id) == set()
    rig.completers.clear()
    rig.records.refresh(WEB.id)
    assert rig.names_of(WEB.id) == {"web.shop"}


def test_record_and_names_stay_until_the_runtime_has_described_the_container() -> None:
    rig = with_identities()
    start(rig, service("web-1", labels={"com.docker.compose.oneoff": "True"}))
    before = rig.record(WEB.id)
    rig.inventory.put(ContainerInfo(id=WEB.id, runtime=Runtime.PODMAN))
    assert (rig.record(WEB.id), rig.names_of(WEB.id)) == (before, {"web.shop", "_oneoff.web.shop"})


def test_a_container_that_was_removed_without_a_daemon_loses_its_record() -> None:
    rig = RecordsRig()
    rig.channel.put(ContainerRecord(id="gone", runtime="docker"))
    rig.inventory.unlisted.add(Runtime.DOCKER)
    assert rig.records._forget_removed() is not None
    assert rig.record("gone") is not None
    rig.inventory.unlisted.clear()
    assert rig.records._forget_removed() is None
    assert rig.record("gone") is None


def test_a_sidecar_is_an_identity_until_it_is_known_to_have_stopped() -> None:
    rig, sidecar = with_identities(), service("Logs", project="", network_of=WEB.id)
    start(rig)
    for state in (RunState.RUNNING, RunState.UNKNOWN):
        rig.inventory.put(structs.replace(sidecar, state=state))
        assert rig.names_of(WEB.id) == {"web.shop", "_oneoff.logs.shop"}
    rig.inventory.remove(sidecar.id)
    assert rig.names_of(WEB.id) == {"web.shop"}


def test_an_invalid_identity_is_a_problem_while_it_lasts() -> None:
    rig, sidecar = with_identities(), service("x" * 70, project="", network_of=WEB.id)
    start(rig)
    rig.inventory.put(sidecar)
    assert "allow rules do not know web-1" in provoked_alone(Code.SETTING_UNAPPLIED, failures.problems())
    rig.inventory.remove(sidecar.id)
    assert failures.problems() == []


def test_a_compose_container_that_has_never_run_only_reserves_its_names() -> None:
    rig = RecordsRig()
    created = service("db-1", state=RunState.STOPPED, networks=("tulle",), aliases=("sql",))
    for container in (created, created, service("cache-1", state=RunState.STOPPED, networks=("bridge",))):
        rig.inventory.put(container)
    (record,) = rig.channel.of_project("shop", with_created=True)
    assert (record.state, record.project_names) == (State.CREATED, {"db", "sql"})
    assert rig.channel.of_project("shop") == rig.channel.all() == []
    start(rig, structs.replace(created, state=RunState.RUNNING), "db")
    assert [record.state for record in rig.channel.all()] == [State.RUNNING]


def test_the_record_of_a_created_container_ends_with_it() -> None:
    rig = RecordsRig()
    rig.inventory.put(service("db-1", state=RunState.STOPPED, networks=("tulle",)))
    rig.channel.save_now()
    stored = [(save.kind, save.key, save.value) for save in rig.channel.collect(Instant(0, 0))]
    rig.inventory.remove("db-1")
    for host in (rig, RecordsRig(stored)):
        assert host.channel.of_project("shop", with_created=True) == []


def test_the_record_of_a_service_is_stored_with_its_names() -> None:
    """After a crash, the host would otherwise withdraw the ports and the project until Docker responds."""
    rig = RecordsRig()
    start(rig, service("web-1"))
    assert any(save.key.endswith("web-1") for save in rig.channel.collect(Instant(0, 0)))
    rig.records.refresh("web-1")
    assert rig.channel.next_deadline() == math.inf


def test_a_record_that_no_longer_fits_is_withdrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    """The outdated record would keep an unhealthy container ready."""
    rig = RecordsRig()
    start(rig)
    monkeypatch.setattr("tulle.resources.containers.channel.MAX_HOST_BYTES", 0)
    rig.inventory.put(structs.replace(WEB, healthy=False))
    assert rig.record(WEB.id) is None
    rig.inventory.remove(WEB.id)
