"""The rules of ``tulle project up``, in examples and for random projects."""

import random
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path

import pytest

from tulle.errors import UserError
from tulle.features.services.compose_model import planned_service
from tulle.mesh.peername import PeerName
from tulle.resources.containers.claims import statement, with_volumes
from tulle.resources.containers.compose_spec import MountSpec, PlacementBody, ServiceSpec
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.observations import Access, LocalContainer, Mount
from tulle.resources.containers.placement import Cluster, Plan, Rule, Service, groups, place
from tulle.resources.containers.record import Claim, ClaimKind, Storage, Volume
from tulle.resources.containers.replicas import Host, Replica

H1, H2, H3 = PEERS = PeerName(30), PeerName(20), PeerName(10)  # the names decide, not the peer IDs
NAMES = {H1: "h1", H2: "h2", H3: "h3"}


def volume(name: str, access: Access = Access.WRITES) -> Mount:
    return Mount(volume=Volume(storage=Storage.NAMED, key=name, shown=f"the volume {name}"), access=access)


def claim(host: PeerName, service: Service, kind: ClaimKind = ClaimKind.DATA) -> Claim:
    new = Claim(host=host, kind=kind, project="shop", subject=service.name, volumes=())
    return with_volumes(new, [mount.volume for mount in service.written])


def replica(host: PeerName, service: str, **facts: bool) -> Replica:
    return Replica(host=host, id=f"{service}-{host}", project="shop", service=service, **facts)


def plan(
    me: PeerName,
    services: Sequence[Service],
    claims: Sequence[Claim] = (),
    replicas: Sequence[Replica] = (),
    named: Sequence[str] = (),
    absent: Sequence[PeerName] = (),
    ephemeral: Sequence[PeerName] = (),
) -> Plan:
    hosts = [
        Host(id=id_, name=NAMES[id_], connected=id_ not in absent, is_ephemeral=id_ in ephemeral)
        for id_ in PEERS
    ]
    owners = DataOwners(claims, set(PEERS))
    return place(
        services, Cluster(me=me, project="shop", hosts=hosts, owners=owners, replicas=replicas), set(named)
    )


def hosts_of(result: Plan) -> dict[str, str]:
    return {each.service: " ".join(each.hosts) for each in result.services}


DB = Service(name="db", mounts=(volume("data"),))
WEB = Service(name="web")


def test_what_shares_data_sockets_or_a_namespace_follows_the_owner() -> None:
    services = [
        Service(name="db", mounts=DB.mounts, sockets=frozenset({"run"}), sources=frozenset({"run"})),
        Service(name="reader", mounts=(volume("data", Access.READS),)),
        Service(name="sidecar", attached_to=frozenset({"reader"})),
        Service(name="pooler", sources=frozenset({"run"})),
        Service(name="replicated", mounts=(volume("data", Access.SCRATCH),), is_replicated=True),
    ]
    result = plan(H1, services, [claim(H2, DB)], named=[each.name for each in services], absent=[H2])
    assert hosts_of(result) == {
        "db": "h2",
        "pooler": "h2",
        "reader": "h2",
        "replicated": "h1",
        "sidecar": "h2",
    }
    assert result.services[0].reason == "has its data; h2 is unreachable"


def test_an_owner_keeps_its_service_despite_a_shared_volume() -> None:
    one, other = (Service(name=name, mounts=(volume(name), volume("backups"))) for name in ("one", "other"))
    assert hosts_of(plan(H1, [one, other], [claim(H1, one), claim(H2, other)])) == {
        "one": "h1",
        "other": "h2",
    }


def test_files_without_a_claim_decide_only_if_one_host_has_them() -> None:
    notices = [claim(host, DB, ClaimKind.UNCLAIMED) for host in (H2, H3)]
    assert hosts_of(plan(H1, [DB], notices[:1], named=["db"])) == {"db": "h2"}
    (left_out,) = plan(H2, [DB], notices).services
    assert (left_out.hosts, left_out.rule) == ([], Rule.UNDECIDED)
    assert "h2 and h3 have files in its volumes; run `tulle project claim shop db`" in left_out.reason


@pytest.mark.parametrize(
    ("image", "target", "hosts", "has_files", "expected"),
    [
        ("postgres:17", "/var/lib/postgresql/data", [H2], True, ""),
        ("postgres:17", "/var/lib/postgresql/data", [H2, H3], False, ""),
        ("postgres:17", "/var/lib/postgresql/data", [H2], False, "h2"),
        ("postgres:17", "/var/lib/postgresql/data", [H1], True, "h1"),
        ("postgres:17", "/docker-entrypoint-initdb.d", [H2], True, "h1"),
        ("application", "/data", [H2], True, "h1"),
    ],
)
def test_a_data_store_whose_directory_has_files_on_several_hosts_is_left_out(
    tmp_path: Path, image: str, target: str, hosts: list[PeerName], has_files: bool, expected: str
) -> None:
    (copied := tmp_path / "copied").mkdir()
    if has_files:
        (copied / "file").touch()
    spec = ServiceSpec(name="db", image=image, mounts=[MountSpec(target=target, source=str(copied))])
    db = planned_service(spec, PlacementBody(project="shop", directory=str(tmp_path), services=[spec]))
    result = plan(H1, [db], [claim(host, db, ClaimKind.UNCLAIMED) for host in hosts], named=["db"])
    assert hosts_of(result) == {"db": expected}
    assert ("tulle project claim shop db" in result.services[0].reason) == (not expected)


@pytest.mark.parametrize(("with_rows", "expected"), [(H1, ""), (H3, "h3")])
def test_a_data_stores_files_outrank_other_directories(with_rows: PeerName, expected: str) -> None:
    """h2 has only backups, and would start without the rows. h1 lacks the backups, so a user decides."""

    def directory(path: str, has_files: bool = False) -> Mount:
        volume = Volume(storage=Storage.DIRECTORY, key=path, shown=path)
        return Mount(volume=volume, access=Access.WRITES, source=path, has_files=has_files)

    rows, backups = directory("rows", has_files=with_rows == H1), directory("backups")
    db = Service(name="db", mounts=(rows, backups), store_directories=frozenset({"rows"}))
    notices = [
        claim(host, Service(name="db", mounts=(mount,)), ClaimKind.UNCLAIMED)
        for host, mount in ((with_rows, rows), (H2, backups))
    ]
    assert hosts_of(plan(H1, [db], notices)) == {"db": expected}


def test_lost_and_outdated_data_is_left_out() -> None:
    lost = statement(ClaimKind.LOST, claim(PeerName(99), DB), "h9")
    for known, reason in (
        (lost, "has left the cluster with h9"),
        (claim(H1, DB, ClaimKind.OUTDATED), "outdated"),
    ):
        (left_out,) = plan(H1, [DB], [known], named=["db"]).services
        assert not left_out.is_here
        assert reason in left_out.reason


def test_a_backup_that_was_restored_here_is_used(tmp_path: Path) -> None:
    def host_of_db(*claims: Claim) -> str:
        mount = MountSpec(target="/data", volume="data", source=str(tmp_path / "_data"))
        spec = ServiceSpec(name="db", mounts=[mount])
        db = planned_service(spec, PlacementBody(project="shop", services=[spec]))
        return hosts_of(plan(H2, [db], claims, [replica(H1, "web")]))["db"]

    assert host_of_db() == "h1"
    (tmp_path / "_data").mkdir()
    assert host_of_db() == "h1"
    (tmp_path / "_data/rows").touch()
    assert host_of_db() == "h2"
    assert host_of_db(claim(H2, DB, ClaimKind.OUTDATED)) == "h1"


def test_a_new_service_avoids_a_host_with_an_outdated_copy() -> None:
    outdated = [claim(H1, DB, ClaimKind.OUTDATED)]
    assert hosts_of(plan(H2, [DB], outdated, [replica(H1, "web")])) == {"db": "h2"}


def test_labels() -> None:
    result = plan(
        H1, [Service(name="web", label="H2 h3, h33"), Service(name="agent", label="*")], named=["web"]
    )
    assert hosts_of(result) == {"agent": "h1 h2 h3", "web": "h2 h3"}
    assert result.warnings == [
        "the label tulle.hosts of web lists 'h33', which is not a host; did you mean h3?"
    ]
    assert hosts_of(plan(H1, [Service(name="db", label="h3, h2", mounts=DB.mounts)])) == {"db": "h2"}


@pytest.mark.parametrize(
    ("services", "error"),
    [
        ([Service(name="web", label="frontend")], "'frontend', which is not a host"),
        ([Service(name="web", label="")], "'', which is not a host"),
        ([Service(name="db", label="h2", mounts=DB.mounts)], "the data of db is on h1"),
        (
            [Service(name="a", label="h2"), Service(name="b", label="h3", attached_to=frozenset("a"))],
            "a and b must run on the same host",
        ),
    ],
)
def test_a_label_that_cannot_be_followed_is_an_error(services: list[Service], error: str) -> None:
    with pytest.raises(UserError, match=error):
        plan(H1, services, [claim(H1, DB)])


def test_a_service_stays_unless_the_user_adds_a_replica() -> None:
    stopped = [replica(H3, "web")]
    assert hosts_of(plan(H1, [WEB], replicas=stopped, absent=[H3])) == {"web": "h3"}
    (added,) = plan(H1, [WEB], replicas=stopped, named=["web"]).services
    assert (added.hosts, "on several hosts without the label" in added.reason) == (["h1", "h3"], True)


def test_a_new_service_starts_on_the_first_usable_host_with_the_project() -> None:
    others = [replica(H1, "other"), replica(H2, "other")]
    assert hosts_of(plan(H3, [WEB], replicas=others)) == {"web": "h1"}
    assert hosts_of(plan(H3, [WEB], replicas=others, ephemeral=[H1])) == {"web": "h2"}
    assert hosts_of(plan(H3, [WEB], replicas=others, absent=[H1, H2])) == {"web": "h3"}


def random_project(rng: random.Random) -> tuple[list[Service], list[Claim], list[Replica]]:
    services = [
        Service(
            name=f"s{number}",
            label=rng.choice([None] * 8 + ["*", "h2", "h1, h3"]),
            mounts=tuple(volume(name, rng.choice(list(Access))) for name in "abcde" if rng.random() < 0.12),
            attached_to=frozenset({f"s{rng.randrange(number)}"} if number and rng.random() < 0.1 else ()),
        )
        for number in range(6)
    ]
    claims = [
        claim(rng.choice(PEERS), service, rng.choice([ClaimKind.DATA] * 3 + [ClaimKind.UNCLAIMED]))
        for service in services
        if service.written and rng.random() < 0.6
    ]
    replicas = [
        replica(host, service.name, is_ready=rng.random() < 0.6, has_data=bool(service.written))
        for service in services
        for host in PEERS
        if rng.random() < 0.2
    ]
    return services, claims, [*replicas, replica(rng.choice(PEERS), "known")]


def test_connected_hosts_keep_the_promises_for_random_projects() -> None:
    checked = 0
    for seed in range(250):
        services, claims, replicas = random_project(random.Random(seed))
        try:
            plans = {host: plan(host, services, claims, replicas) for host in PEERS}
        except UserError:
            continue
        checked += 1
        owners = DataOwners(claims, set(PEERS))
        assert plan(H1, services[::-1], claims, replicas).services == plans[H1].services, seed
        started = {
            each.name: {host for host in PEERS if plans[host].services[index].is_here}
            for index, each in enumerate(services)
        }
        for group in groups(services):
            before = {each.host for each in replicas if each.service in {one.name for one in group}}
            for service in group:
                here, owning = started[service.name], {each.host for each in owners.of_service(service.name)}
                assert not owning or here == owning, seed
                if all(one.label is None for one in group):  # nothing starts twice
                    assert len(here) <= 1 or here <= before, seed
                container = LocalContainer(id="", subject=service.name, mounts=service.mounts)
                assert not any(owners.obstacle(host, container) for host in here), seed
            if not claims:
                assert all(
                    started[one.name] == started[other.name] for one, other in combinations(group, 2)
                ), seed
        removed = [each for result in plans.values() for each in result.remove]
        for each in removed:
            assert not each.has_data, seed
            assert any(
                one.service == each.service and one.is_ready and one not in removed for one in replicas
            ), seed
    assert checked > 150


def test_a_service_whose_port_another_project_owns_is_left_out_with_its_sidecars() -> None:
    services = [
        Service(name="logger", attached_to=frozenset({"proxy"})),
        Service(name="proxy", attached_to=frozenset({"web"})),
        Service(name="web", mounts=DB.mounts, port_refusal="port 443 belongs to blog"),
        DB,
    ]
    result = plan(H1, services, [claim(H1, DB)])
    assert hosts_of(result) == {"db": "h1", "logger": "", "proxy": "", "web": ""}
    assert result.warnings == ["web is left out: port 443 belongs to blog"]
    assert not plan(H2, services, [claim(H1, DB)]).warnings
    with pytest.raises(UserError, match="cannot start web: port 443"):
        plan(H1, services, named=["web"])


def test_a_service_with_data_says_why_it_does_not_run_on_all_listed_hosts() -> None:
    def reason(label: str) -> str:
        return (
            plan(H1, [Service(name="db", mounts=DB.mounts, label=label)], [claim(H1, DB)]).services[0].reason
        )

    assert reason("*") == "has its data; on one host only, because it has data and no label tulle.replicated"
    assert reason("h1") == "has its data"
