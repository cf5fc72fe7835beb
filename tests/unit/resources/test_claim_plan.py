"""The rules of the claims that the random histories (``sim/whole/test_claims.py``) do not reach: deletions,
previous peer IDs, clones, and claims of 0.16."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from msgspec import structs

from tulle.mesh.peername import PeerName
from tulle.resources.containers.claim_commands import takeover
from tulle.resources.containers.claim_plan import CLONE_AFTER, plan
from tulle.resources.containers.claims import ending, statement, with_volumes
from tulle.resources.containers.data_owners import Cause, DataOwners
from tulle.resources.containers.departures import after_departure
from tulle.resources.containers.observations import Access, Directory, LocalContainer, Mount, Observations
from tulle.resources.containers.record import Claim, ClaimKind, HostRecord, Location, Storage, Volume

ME, OTHER = PeerName(2), PeerName(1)
MEMBERS = {ME, OTHER}
DATA = Mount(volume=Volume(storage=Storage.NAMED, key="data"), source="/docker/volumes/data/_data")
INIT = Mount(volume=Volume(storage=Storage.DIRECTORY, key="db:/init", path="init"), source="/shop/init")
ANONYMOUS = Mount(volume=Volume(storage=Storage.CONTAINER, key="db:/data"), source="/docker/volumes/00/_data")


def location(mount: Mount, host: PeerName = ME) -> Location:
    return Location(mount.source, "/", f"{mount.source} on {host}")


def claim(host: PeerName, *mounts: Mount, disk: PeerName | None = None, **fields: Any) -> Claim:
    volumes = (structs.replace(each.volume, locations=(location(each, disk or host),)) for each in mounts)
    fields = {"kind": ClaimKind.DATA, "subject": "db"} | fields
    return with_volumes(Claim(host=host, project="shop", volumes=(), **fields), volumes)


def of_0_16(current: Claim) -> Claim:
    return structs.replace(current, volumes=None)


def db(*mounts: Mount, **fields: Any) -> LocalContainer:
    return LocalContainer(
        **{"id": "1", "subject": "db", "has_run": True, "runs": True} | fields, mounts=mounts
    )


def observed(*existing: Mount, **fields: Any) -> Observations:
    directories = {each.source: Directory(location(each), has_files=True) for each in existing}
    deleted = {location(each) for each in (DATA, INIT, ANONYMOUS) if each not in existing}
    fields = {"connected": MEMBERS, "deleted": deleted} | fields
    return Observations(host=ME, project="shop", members=MEMBERS, directories=directories, **fields)


def planned(claims: Sequence[Claim], seen: Observations) -> list[Claim]:
    """All claims, when this host's plan no longer changes them."""
    others = [each for each in claims if each.host != ME]
    result = [*others, *plan([*others, *plan(claims, seen, {}, 0).claims], seen, {}, 0).claims]
    assert {*others, *plan(result, seen, {}, 0).claims} == set(result)
    return result


def own(claims: Sequence[Claim]) -> list[tuple[str, str]]:
    return sorted((each.kind.value, each.subject) for each in claims if each.host == ME)


def test_deleted_volumes_end_the_claim_and_its_directories_still_refuse_an_empty_host() -> None:
    claims = planned([claim(ME, DATA, INIT)], observed(INIT))
    assert own(claims) == [("unclaimed", "db:/init")]
    owners = DataOwners(claims, MEMBERS)
    assert owners.refusal(OTHER, db(DATA, INIT)).cause is Cause.UNCLAIMED
    assert owners.refusal(OTHER, db(DATA, structs.replace(INIT, has_files=True))) is None


def test_a_disk_that_is_not_mounted_ends_no_claim() -> None:
    assert own(planned([claim(ME, DATA)], observed(deleted=set()))) == [("data", "db")]


@pytest.mark.parametrize("knows_all", [True, False])
def test_the_claim_on_an_anonymous_volume_ends_with_its_container(knows_all: bool) -> None:
    """During an update, the new container may not be described yet."""
    claims = planned([claim(ME, ANONYMOUS)], observed(ANONYMOUS, knows_all_containers=knows_all))
    assert own(claims) == ([] if knows_all else [("data", "db")])


@pytest.mark.parametrize(
    ("mount", "access", "stays"),
    [(INIT, Access.READS, False), (DATA, Access.READS, True), (DATA, Access.SCRATCH, False)],
)
def test_a_service_that_is_recreated_without_writing(mount: Mount, access: Access, stays: bool) -> None:
    recreated = db(structs.replace(mount, access=access))
    assert bool(own(planned([claim(ME, mount)], observed(mount, containers=[recreated])))) is stays


def test_a_claim_is_that_of_a_job_until_its_service_has_a_regular_container() -> None:
    one_off = observed(DATA, containers=[db(DATA, is_one_off=True)])
    (job,) = planned([], one_off)
    (moved,) = takeover(DataOwners([job], MEMBERS), OTHER, "shop", "db", [])
    (service,) = planned(planned([job], observed(DATA, containers=[db(DATA)])), one_off)
    assert (job.is_job, moved.is_job, service.is_job) == (True, True, False)


def test_a_named_volume_with_files_on_two_hosts_needs_a_command() -> None:
    filled = structs.replace(DATA, has_files=True)
    claims = planned(
        [claim(OTHER, DATA, kind=ClaimKind.UNCLAIMED, subject="data")], observed(DATA, volumes=[DATA])
    )
    owners, new = DataOwners(claims, MEMBERS), db(filled, has_run=False, runs=False)
    assert all(owners.refusal(host, new) for host in MEMBERS)
    assert not DataOwners([*claims, *takeover(owners, ME, "shop", "db", [new])], MEMBERS).refusal(ME, new)


def test_a_released_copy_starts_again_unless_another_host_has_replaced_it() -> None:
    seen, first = observed(DATA, volumes=[DATA]), claim(ME, DATA)
    claims = planned([first, structs.replace(ending(first, is_released=True), host=OTHER)], seen)
    assert not any(DataOwners(claims, MEMBERS).refusal(host, db(DATA)) for host in MEMBERS)
    replaced = [
        each for each in planned([*claims, claim(OTHER, DATA, generation=2)], seen) if each.host == ME
    ]
    assert DataOwners(replaced, MEMBERS).refusal(ME, db(DATA)).cause is Cause.OUTDATED


def test_a_confirmed_name_outlasts_its_directory_until_it_is_released() -> None:
    name = Claim(host=ME, kind=ClaimKind.PROJECT, project="shop", locations=(location(INIT),))
    confirmed = structs.replace(name, is_confirmed=True)
    assert (planned([name], observed()), planned([confirmed], observed())) == ([], [confirmed])
    assert planned([confirmed, structs.replace(ending(confirmed), host=ME)], observed()) == []


# -- a previous peer ID ------------------------------------------------------------------------------------


@pytest.mark.parametrize(("disk", "is_inherited"), [(ME, True), (OTHER, False)])
def test_only_a_claim_on_this_hosts_data_is_inherited(disk: PeerName, is_inherited: bool) -> None:
    claims = planned([claim(OTHER, DATA, disk=disk)], observed(DATA, connected=set()))
    assert DataOwners(claims, MEMBERS).is_owner(ME, "db") is is_inherited


def test_data_is_not_outdated_while_its_previous_peer_id_seems_connected() -> None:
    running = [db(DATA, is_found=True)]
    claims = planned(
        [claim(OTHER, DATA, disk=ME), claim(ME, DATA, generation=0)], observed(DATA, containers=running)
    )
    assert DataOwners(claims, MEMBERS).obstacle(ME, db(DATA))
    claims = planned(claims, observed(DATA, containers=running, connected=set()))
    assert not DataOwners(claims, MEMBERS).obstacle(ME, db(DATA))


def test_an_outdated_copy_stays_so_when_its_host_loses_its_state() -> None:
    claims = [claim(OTHER, DATA, disk=ME, kind=ClaimKind.OUTDATED), claim(ME, DATA, generation=0)]
    claims = planned(claims, observed(DATA, containers=[db(DATA, is_found=True)], connected=set()))
    assert own(claims) == [("outdated", "db")]


def test_a_host_that_has_left_and_returns_without_its_state_gets_its_claims_back() -> None:
    lost = structs.replace(statement(ClaimKind.LOST, claim(ME, INIT)), host=OTHER)
    assert own(planned([lost], observed(INIT))) == [("data", "db")]
    assert own(planned([lost], observed())) == []


@pytest.mark.parametrize("previous", [ME, PeerName(3)])
@pytest.mark.parametrize("kind", [ClaimKind.OUTDATED, ClaimKind.DATA])
def test_an_outdated_copy_stays_so_when_its_host_leaves_and_joins_again(
    previous: PeerName, kind: ClaimKind
) -> None:
    """A host that was off has not marked its copy. The owner deletes its volume meanwhile."""
    before = [claim(previous, DATA, disk=ME, kind=kind), claim(OTHER, DATA, generation=2)]
    kept = after_departure(HostRecord(host=previous), before, [], {previous, OTHER})
    alone = Observations(host=OTHER, project="shop", members={OTHER})
    kept = plan([structs.replace(each, host=OTHER) for each in kept], alone, {}, 0).claims
    assert not DataOwners(kept, {OTHER}).refusal(OTHER, db(DATA))
    for brought in ([], [claim(ME, DATA, generation=0)]):
        claims = planned([*kept, *brought], observed(DATA, volumes=[DATA]))
        assert DataOwners(claims, MEMBERS).refusal(ME, db(DATA)).cause is Cause.OUTDATED
    if previous != ME:
        left = plan(claims, structs.replace(alone, members=MEMBERS), {}, 0).claims
        assert ClaimKind.LOST not in {each.kind for each in left}
    others = [each for each in claims if each.host != ME]
    revived = [*others, *takeover(DataOwners(claims, MEMBERS), ME, "shop", "db", [])]
    assert own(planned(revived, observed(DATA, containers=[db(DATA)]))) == [("data", "db")]


def test_a_directory_from_a_common_machine_image_makes_no_previous_peer_id() -> None:
    theirs = with_volumes(claim(OTHER), [*claim(OTHER, DATA).volumes, *claim(OTHER, INIT, disk=ME).volumes])
    assert not DataOwners(planned([theirs], observed(DATA, INIT, connected=set())), MEMBERS).is_owner(
        ME, "db"
    )


def test_a_clone_does_not_take_over_when_the_original_fails() -> None:
    original, seen = [claim(OTHER, DATA, disk=ME)], observed(DATA, containers=[db(DATA)])
    later = plan(original, seen, plan(original, seen, {}, 0).deadlines, CLONE_AFTER)
    claims = planned([*original, *later.claims], structs.replace(seen, connected=set(), clones=later.clones))
    assert own(claims) == [("outdated", "db")]


# -- hosts with 0.16 ---------------------------------------------------------------------------------------


class ClaimOf016(msgspec.Struct, kw_only=True):
    kind: str
    subject: str
    locations: tuple[Location, ...]
    mounts: tuple[str, ...]


def test_0_16_reads_a_claim_by_its_subject_and_mounts() -> None:
    container = db(DATA, INIT, ANONYMOUS, subject="db hostname=db")
    (new,) = planned([], observed(DATA, INIT, ANONYMOUS, containers=[container]))
    old = msgspec.msgpack.decode(msgspec.msgpack.encode(new), type=ClaimOf016)
    assert (old.kind, old.subject, old.mounts) == ("data", "db hostname=db", ("data", "db:/init"))
    assert set(old.locations) == set(map(location, (DATA, INIT, ANONYMOUS)))


@pytest.mark.parametrize("subject", ["worker", "db hostname=db2"])
def test_claims_that_0_16_allowed_side_by_side_stay_until_a_command(subject: str) -> None:
    theirs = of_0_16(claim(OTHER, DATA, subject=subject, tenure=9))
    claims = planned([theirs, of_0_16(claim(ME, DATA))], observed(DATA, containers=[db(DATA)]))
    owners = DataOwners(claims, MEMBERS)
    assert {each.host for each in owners.standing} == MEMBERS
    moved = takeover(owners, OTHER, "shop", theirs.service, [])
    assert own(planned([*(each for each in claims if each != theirs), *moved], observed(DATA))) == [
        ("outdated", "db")
    ]


@pytest.mark.parametrize("mount", [DATA, INIT, ANONYMOUS])
def test_a_claim_of_0_16_lasts_while_its_project_is_down_and_ends_with_its_data(mount: Mount) -> None:
    claims = planned([of_0_16(claim(ME, mount))], observed(mount))
    assert DataOwners(claims, MEMBERS).refusal(OTHER, db(mount))
    assert planned(claims, observed()) == []


def test_a_claim_outlasts_its_volume_while_a_host_with_0_16_has_a_second_copy() -> None:
    assert own(planned([claim(ME, DATA)], observed(cut_off_elsewhere={(OTHER, "db")}))) == [("data", "db")]
