"""What the claims conclude from real containers and directories, and what they tell users."""

import asyncio
import re
import shutil
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import create_autospec

import pytest
from core.containers.records_rig import ME
from msgspec import structs

from features.claims.claims_site import OTHER, Site, claim_on
from testlib.problem_codes import provoked_alone
from tulle.core.containers.inventory import Interface, RunState
from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.features.claims import watch
from tulle.features.services.directory import Directory
from tulle.features.services.status import ServiceStatus
from tulle.host.containers.local_data import DataMount
from tulle.node.hosts import Role
from tulle.problems import Code
from tulle.resources.containers import claim_plan
from tulle.resources.containers.claims import with_volumes
from tulle.resources.containers.record import Claim, ClaimKind, ContainerRecord, State, Storage, Volume
from tulle.resources.labels import PROJECT, REPLICATED

DB = claim_on("db", "data", tenure=5)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    async with Site(tmp_path).running() as running:
        yield running


async def eventually(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def first_command(refusal: str) -> str:
    return re.findall("`(.*?)`", refusal)[0]


@pytest.mark.parametrize(
    ("service", "mount", "labels", "is_refused"),
    [
        ("db", "data:/data", {}, True),
        ("db", "renamed:/data", {}, True),
        ("worker", "data:/other", {}, True),
        ("backup", "data:/data:ro", {}, True),
        ("tool", "data:/cache", {}, True),
        ("db", "data:/data", {"com.docker.compose.oneoff": "True"}, True),
        ("db", "data:/data", {REPLICATED: "true"}, False),
        ("db", "./logs:/app/logs", {}, False),
        ("db", "./settings:/settings:ro", {}, False),
        ("web", "uploads:/uploads", {}, False),
    ],
)
async def test_any_mount_of_a_claimed_volume_is_refused(
    site: Site, service: str, mount: str, labels: dict[str, str], is_refused: bool
) -> None:
    site.hear(DB)
    refusal = await site.create(site.container(service, mount, labels=labels))
    assert ("has its data on h2 (the volume data)" in refusal) is is_refused


async def test_the_first_command_starts_the_other_services_of_the_same_project_and_files(site: Site) -> None:
    site.hear(DB, claim_on("queue", "jobs"))
    labels = {f"{PROJECT}.working_dir": "/srv/other", f"{PROJECT}.config_files": "/srv/other/a b.yaml"}
    db = site.container("db", "data:/data", labels=labels)
    assert first_command(await site.create(db)) == "tulle project ls"
    for other in (site.container("queue", "jobs:/data"), site.container("web"), site.container("api")):
        await site.create(other)
    command = "docker compose -p shop -f '/srv/other/a b.yaml' up -d --no-deps api web"
    assert first_command(await site.create(db)) == command


async def test_the_first_command_keeps_the_env_files(site: Site, tmp_path: Path) -> None:
    site.hear(DB)
    compose, one, other = files = [tmp_path / name for name in ("shop.yaml", "one.env", "other.env")]
    for file in files:
        file.touch()
    labels = {f"{PROJECT}.config_files": str(compose), f"{PROJECT}.environment_file": f"{one},{other}"}
    command = first_command(await site.create(site.container("db", "data:/data", labels=labels)))
    assert command == (
        f"tulle project up -p shop -f {compose} --project-directory {site.directory}"
        f" --env-file {one} --env-file {other}"
    )


async def test_the_first_command_works_in_any_directory_and_adds_no_override_file(site: Site) -> None:
    site.hear(DB)
    site.directory.mkdir()
    (compose := site.directory / "compose.yaml").touch()
    db = site.container("db", "data:/data", labels={f"{PROJECT}.config_files": str(compose)})
    assert first_command(await site.create(db)) == f"tulle project up -p shop -f {compose}"


async def test_names_in_commands_are_quoted_for_the_shell(site: Site) -> None:
    site.hear(claim_on("a`b;c", "data"))
    refusal = await site.create(site.container("backup", "data:/data:ro"))
    assert r"tulle project claim shop $'a\x60b;c'" in re.findall("`(tulle .*?)`", refusal)


@pytest.mark.parametrize("mount", ["data:/data:ro", "data:/data"])
async def test_a_one_off_backup_with_its_own_directory_does_not_read_the_copy_of_a_moved_volume(
    site: Site, mount: str
) -> None:
    await site.run(site.container("db", "data:/data"))
    job = site.container("backup", mount, "./dumps:/dumps", labels={"com.docker.compose.oneoff": "True"})
    assert not await site.create(job)
    await site.run(job)
    site.hear(structs.replace(DB, generation=2))
    await site.idle()
    refusal = await site.create(structs.replace(job, id="next"))
    assert "has its data on h2 (the volume data)" in refusal
    assert "`tulle project claim shop backup` there" in refusal


@pytest.mark.parametrize("options", ["", ":ro"])
@pytest.mark.parametrize("is_one_off", [False, True])
async def test_volumes_from_shares_the_fate_of_an_anonymous_volume(
    site: Site, options: str, is_one_off: bool
) -> None:
    mount = f"{'a' * 64}:/data"
    labels = {"com.docker.compose.oneoff": str(is_one_off)}
    site.hear(with_volumes(DB, [Volume(storage=Storage.CONTAINER, key="db:/data", shown="/data")]))
    await site.create(site.container("db", mount))
    backup = site.container("backup", mount + options, labels=labels)
    assert "has its data on h2" in await site.create(backup)
    assert not await site.create(site.container("other", f"{'b' * 64}:/data{options}"))
    await site.run(backup)
    assert (site.rig.record(backup.id).is_second_copy, site.own()) == (True, [])


async def test_a_hook_starts_like_its_service_and_an_exited_job_is_reported(site: Site) -> None:
    await site.run(site.container("backup", "./dumps:/dumps"))
    site.hear(DB)
    job = site.container("backup", "data:/data:ro", "./dumps:/dumps", has_run=True)
    site.rig.disconnect(site.rig.inventory.endpoints_of(job)[0])
    assert not await site.create(job)
    assert "the volume data" in provoked_alone(Code.SEPARATE_VOLUME, site.feature.problems())
    hook = site.container(
        "backup", "data:/data:ro", "./dumps:/dumps", labels={"com.docker.compose.hook": "x"}
    )
    assert not await site.create(structs.replace(hook, id="hook"))


async def test_a_job_that_has_only_one_off_containers_is_not_missed(site: Site) -> None:
    await site.run(site.container("web"))
    for service, is_one_off in (("backup", True), ("db", False)):
        labels = {"com.docker.compose.oneoff": str(is_one_off)}
        await site.run(site.container(service, f"./{service}:/data", labels=labels))
        site.rig.inventory.remove(f"{service}-1")
    await site.idle()
    site.feature._core.rpc = create_autospec(Rpc, instance=True)
    status = ServiceStatus(Directory(site.feature._core), site.rig.channel)
    assert [problem.topic for problem in status.problems()] == ["shop db"]


async def test_data_is_needed_if_another_host_has_the_project(site: Site) -> None:
    await site.run(site.container("db", "data:/data"))
    assert [each.needed for each in site.feature._commands.reports()] == [False]
    site.hear(claim_on("queue", "jobs"))
    assert [each.service for each in site.feature._commands.reports() if each.needed] == ["db"]


async def test_a_refusal_offers_only_what_is_safe_for_its_mount(site: Site) -> None:
    site.hear(DB)
    site.connected.remove(OTHER)
    db = site.container("db", "data:/data")
    refusal = await site.create(db)
    assert "which is unreachable" in refusal
    assert "copy its data" in refusal
    assert ":ro" not in refusal
    assert REPLICATED not in await site.create(site.container("backup", "data:/data:ro"))
    (site.root / "volumes/data/rows").touch()  # a restored backup
    await eventually(lambda: "here too" in site.feature.refuses_start(db))
    assert "copy" not in site.feature.refuses_start(db)


async def test_a_volume_that_is_filled_after_its_creation_is_noticed_until_it_is_deleted(site: Site) -> None:
    await site.create(site.container("db", "data:/data"))
    site.rig.inventory.remove("db-1")
    await site.idle()
    (site.root / "volumes/data/rows").touch()
    await eventually(lambda: site.own(ClaimKind.UNCLAIMED))
    shutil.rmtree(site.root / "volumes/data")
    await eventually(lambda: not site.own(ClaimKind.UNCLAIMED))


async def test_the_files_of_an_image_in_a_new_volume_do_not_stop_the_host_with_the_data(site: Site) -> None:
    site.hear(claim_on("data", "data", kind=ClaimKind.UNCLAIMED))
    db = site.container("db", "data:/data")
    (site.root / "volumes/data/settings").touch()
    assert await site.create(db)
    assert (len(site.own(ClaimKind.UNCLAIMED)), len(site.own(ClaimKind.LATECOMER))) == (0, 1)


async def test_a_running_container_on_a_bridge_claims_nothing_and_is_reported(site: Site) -> None:
    """The bridge may have the name of a tulle network."""
    bridged = site.container(
        "db", "data:/data", interfaces=(Interface(veth="te9", network_name="shop_default"),)
    )
    await site.create(structs.replace(bridged, state=RunState.RUNNING, has_run=True))
    assert (len(site.own()), len(site.own(ClaimKind.UNCLAIMED))) == (0, 1)
    site.hear(DB)
    await site.idle()
    assert "it has no tulle network" in provoked_alone(Code.STALE_VOLUME, site.feature.problems())


async def test_an_owner_is_not_refused_because_of_a_further_mount(site: Site) -> None:
    await site.run(site.container("queue", "jobs:/data"))
    site.hear(claim_on("db", "data", "backups", tenure=5))
    updated = site.container("queue", "jobs:/data", "backups:/backups")
    assert not await site.create(updated)
    await site.run(updated)
    assert "the volume backups" in provoked_alone(Code.SEPARATE_VOLUME, site.feature.problems())
    assert [claim.mounts for claim in site.own()] == [("jobs",)]


async def test_a_service_that_was_refused_and_runs_nowhere_is_reported(site: Site) -> None:
    site.other.put(ContainerRecord(id="db", project="shop", service="db"))
    site.hear(DB)
    await site.create(site.container("db", "data:/data"))
    await site.create(site.container("web", "data:/data:ro"))
    assert "the service web of shop runs nowhere" in provoked_alone(
        Code.SERVICE_REFUSED, site.feature.problems()
    )


async def test_a_refused_sidecar_or_short_job_may_have_run_on_the_owner(site: Site) -> None:
    """A sidecar has no record, and the record of a job that ran only briefly may still say CREATED."""
    site.other.put(ContainerRecord(id="db", project="shop", service="db"))
    site.other.put(ContainerRecord(id="migrate", project="shop", service="migrate", state=State.CREATED))
    site.hear(DB)
    await site.create(db := site.container("db", "data:/data"))
    await site.create(site.container("backup", "data:/data:ro", network_of=db.id))
    await site.create(site.container("migrate", "data:/data"))
    assert [str(problem) for problem in site.feature.problems()] == []


async def test_a_copy_that_has_lost_stays_cut_off_without_an_owner(site: Site) -> None:
    await site.run(site.container("db", "data:/data"))
    site.hear(structs.replace(DB, generation=2))
    await site.idle()
    site.other.release(DB)
    site.hear()
    await site.idle()
    assert site.rig.record("db-1").is_second_copy
    outdated = [each for each in site.feature.problems() if each.code is not Code.SECOND_COPY]
    assert "(the volume data)" in provoked_alone(Code.OUTDATED_COPY, outdated)
    await site.feature._commands.claim("shop", ["db"])
    await site.idle()
    assert (site.rig.record("db-1").is_second_copy, site.feature.problems()) == (False, [])


async def test_an_ephemeral_host_observes_claims_and_makes_none(site: Site) -> None:
    site.role = Role.EPHEMERAL
    site.hear(DB)
    refusal = await site.create(site.container("db", "data:/data"))
    assert "has its data on h2" in refusal
    assert "project claim" not in refusal
    await site.run(site.container("web", "uploads:/uploads"))
    assert not [claim for claim in site.rig.channel.project_claims("shop") if claim.host == ME]
    for command in (site.feature._commands.claim, site.feature._commands.release):
        with pytest.raises(UserError, match="ephemeral"):
            await command("shop", ["db"])


async def test_a_preview_names_the_running_services_that_have_no_files_here(site: Site) -> None:
    site.other.put(ContainerRecord(id="db", project="shop", service="db"))
    site.other.put(ContainerRecord(id="backup", project="shop", service="backup", volumes=("data",)))
    site.hear(DB)
    await site.create(site.container("db", "data:/data"))
    preview = await site.feature._commands.claim("shop", ["db"], is_preview=True)
    assert (preview.empty, preview.readers, site.own()) == (["db"], ["backup on h2"], [])
    (site.root / "volumes/data/rows").touch()
    assert (await site.feature._commands.claim("shop", ["db"], is_preview=True)).empty == []


async def test_a_release_is_refused_while_the_owner_runs_the_service_or_would_not_understand(
    site: Site,
) -> None:
    site.other.put(ContainerRecord(id="db", name="shop-db-1", project="shop", service="db"))
    site.hear(DB, Claim(kind=ClaimKind.DATA, project="shop", subject="queue", mounts=("jobs",)))
    for service, reason in (
        ("db", "h2 still runs shop-db-1"),
        ("queue", "0.16"),
        ("web", "no host has a claim"),
    ):
        with pytest.raises(UserError, match=reason):
            await site.feature._commands.release("shop", [service])
    site.connected.remove(OTHER)
    await site.feature._commands.release("shop", ["db"])
    assert not await site.create(site.container("db", "data:/data"))


async def test_what_ran_under_the_previous_release_goes_on(tmp_path: Path) -> None:
    """It saw no data in a reader, and in a data store without a volume."""
    site = Site(tmp_path)
    site.hear(DB, claim_on("queue", "jobs", is_shared=True))
    reader = site.container("backup", "data:/data:ro", has_run=True, state=RunState.RUNNING)
    queue = site.container("queue", image="redis:8", ports=[6379], has_run=True, state=RunState.RUNNING)
    for container in (reader, queue):
        site.rig.connect(container.id)
        site.rig.inventory.put(structs.replace(container, other_mounts=None, is_data_store=False))
    async with site.running():
        for container in (reader, queue):
            await site.create(container)
            assert not site.rig.record(container.id).is_second_copy
        assert "before the upgrade" in provoked_alone(Code.STALE_VOLUME, site.feature.problems())
        assert not await site.create(structs.replace(site.container("backup", "data:/data:ro"), id="updated"))
        assert await site.create(site.container("export", "data:/data:ro"))


async def test_the_reader_of_a_directory_goes_on_if_its_writer_is_upgraded_later(tmp_path: Path) -> None:
    """A claim of 0.16 does not say where in the project its directory is."""
    site = Site(tmp_path)
    old = Claim(kind=ClaimKind.DATA, project="shop", subject="app", mounts=("app:/uploads",))
    site.hear(old)
    reader = site.container("nginx", "./uploads:/srv:ro", has_run=True, state=RunState.RUNNING)
    site.rig.connect(reader.id)
    site.rig.inventory.put(structs.replace(reader, other_mounts=None))
    async with site.running():
        await site.create(reader)
        site.hear(with_volumes(old, [Volume(storage=Storage.DIRECTORY, key="app:/uploads", path="uploads")]))
        await site.idle()
        assert not site.rig.record(reader.id).is_second_copy
        assert "before the upgrade" in provoked_alone(Code.STALE_VOLUME, site.feature.problems())


async def test_a_host_that_joins_keeps_the_claims_of_a_project_that_is_down(tmp_path: Path) -> None:
    async with Site(tmp_path).running() as before:
        await before.run(before.container("db", "./data:/data"))
    joined = Site(tmp_path)
    joined.records = before.records
    async with joined.running():
        assert [(claim.service, claim.generation) for claim in joined.own()] == [("db", 0)]


async def test_unused_claims_are_limited_and_the_established_ones_stay(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a CI runner: each job has its own project name, and mounts a directory that stays."""
    monkeypatch.setattr(claim_plan, "MAX_UNUSED", 3)
    site.rig.channel.claim(claim_on("db", "data", project="blog", tenure=9))
    site.rig.channel.claim(claim_on("db", "data", project="moved", generation=2))
    for job in range(10):
        site.rig.channel.claim(claim_on("db", "data", project=f"job{job}", tenure=2))
    await site.run(site.container("db", "data:/data"))
    projects = {claim.project for claim in site.own()}
    assert len(projects) == 4
    assert projects > {"shop", "blog", "moved"}


async def test_an_idle_host_looks_at_a_limited_number_of_directories_in_turns(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks: list[str] = []
    monkeypatch.setattr(watch, "POLLED_AT_ONCE", 2)
    monkeypatch.setattr(watch, "is_present", lambda path: looks.append(path) or True)
    volumes = [(f"project{number}", DataMount(str(site.root / str(number)), "data")) for number in range(9)]
    for number in range(9):
        (site.root / str(number)).mkdir()
    site.feature._volumes_listed(volumes)
    await site.idle()
    seen, generation = set[str](), site.rig.channel.generation
    site.feature._own._watch.check.request = lambda: None
    for _ in range(5):
        looks.clear()
        await site.feature._own._watch._poll()
        assert len(set(looks)) <= 8  # the daemon's own poll may run at the same time
        seen.update(looks)
    assert (len(seen), site.rig.channel.generation) == (9, generation)


async def test_copied_settings_are_not_offered_as_the_right_data(site: Site) -> None:
    site.hear(DB)
    (site.directory / "config").mkdir(parents=True)
    (site.directory / "config/settings").touch()
    refusal = await site.create(site.container("db", "./config:/config", "data:/data"))
    assert "(the volume data)" in refusal
    assert "here too" not in refusal
