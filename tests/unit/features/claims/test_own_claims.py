"""When this host makes and ends its claims on data."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
from core.containers.records_rig import ME, RecordsRig, service
from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, Interface
from tulle.core.node.runner import now
from tulle.features.claims import own_claims
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.own_claims import OwnClaims
from tulle.features.claims.refusals import data_elsewhere
from tulle.features.claims.subjects import Subject
from tulle.host.containers.local_data import DataMount, locate
from tulle.mesh.peername import PeerName
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import Claim, ClaimKind, HostRecord
from tulle.resources.labels import Labels

OTHER = PeerName(2)
DB = Subject(ClaimKind.DATA, "shop", "db")


def claim_on(project: str, **fields: object) -> Claim:
    return structs.replace(Claim(kind=DB.kind, project=project, subject=DB.name), **fields)


class Site:
    """One host, whose database has the directory ``data``."""

    own: OwnClaims

    def __init__(self, data: Path) -> None:
        data.mkdir()
        self.rig, self.data, self.passes = RecordsRig(), data, 0
        self.rig.node.hosts = MagicMock(me=ME)
        self.rig.node.networks = None
        self.rig.node.hosts.__getitem__.return_value.name = "h2"
        self.ledger, self.tasks = Ledger(self.rig.node), list[asyncio.Task[None]]()
        self.rig.runner.spawn = lambda work: self.tasks.append(asyncio.create_task(work))

    async def start(self) -> None:
        rig = self.rig
        core = Mock(runner=rig.runner, inventory=rig.inventory, containers=rig.containers, records=[])
        self.own = OwnClaims(core, self.ledger, self._count_pass)
        rig.inventory.listeners.append(self.own.container_changed)
        await self.own.start()
        await asyncio.sleep(0)
        assert await self.own.check.catch_up()

    def _count_pass(self) -> None:
        self.passes += 1

    def db(self) -> ContainerInfo:
        container = service("db-1", data=(DataMount(str(self.data)),), has_run=True)
        return structs.replace(container, name="shop-db-1")

    async def run_db(self) -> None:
        self.rig.connect(self.db().id)
        self.rig.inventory.put(self.db())
        assert await self.own.check.catch_up()

    def hear_of_owner(self, **fields: object) -> None:
        self.hear(claim_on("shop", **{"tenure": 5} | fields))

    def hear(self, *claims: Claim) -> None:
        other = ContainersChannel(HostRecord(host=OTHER))
        for claim in claims:
            other.claim(claim)
        for payload in other.encode_all("weave", now()):
            self.rig.channel.merge("weave", payload, OTHER, False, now())


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    made = Site(tmp_path / "data")
    yield made
    for task in made.tasks:
        task.cancel()
    await asyncio.gather(*made.tasks, return_exceptions=True)


@pytest.mark.parametrize("is_from_previous_release", [True, False])
async def test_only_a_container_of_the_previous_release_shares_the_owners_service(
    site: Site, is_from_previous_release: bool
) -> None:
    """The other container was new when the daemon stopped, and its image had not been read yet."""
    labels = site.db().labels if is_from_previous_release else Labels(pending=True)
    site.rig.inventory.put(structs.replace(site.db(), data=None, labels=labels))
    site.hear_of_owner()
    await site.start()
    await site.run_db()
    assert bool(site.ledger.owners_elsewhere(DB)) is not is_from_previous_release


async def test_a_claim_that_moves_to_a_running_second_copy_gets_its_directories(site: Site) -> None:
    site.hear_of_owner()
    await site.start()
    await site.run_db()
    site.rig.channel.claim(claim_on("shop", generation=2))
    assert await site.own.check.catch_up()
    assert site.ledger.own(DB).locations == (locate(str(site.data)),)


@pytest.mark.parametrize(
    ("rival", "own_directory", "wins"),
    [
        ({"tenure": 1}, "data", True),
        ({"tenure": 1}, "another", False),
        ({"tenure": 1, "has_older_data": True}, "data", False),
        ({"tenure": 1, "generation": 2}, "data", False),
        ({"tenure": 1, "is_shared": True}, "data", False),
        ({"tenure": 5}, "data", False),  # an established member of a clustered server
    ],
)
async def test_an_update_that_changes_the_host_name_and_reaches_an_empty_host_first(
    site: Site, rival: dict[str, object], own_directory: str, wins: bool
) -> None:
    await site.start()
    (directory := site.data.with_name(own_directory)).mkdir(exist_ok=True)
    site.rig.channel.claim(
        claim_on("shop", subject="db hostname=old", tenure=9, locations=(locate(str(directory)),))
    )
    site.hear_of_owner(**rival)
    assert bool(data_elsewhere(site.db(), site.ledger)) is not wins
    await site.run_db()
    assert bool(site.ledger.owners_elsewhere(DB)) is not wins


@pytest.mark.parametrize(
    ("has_new_directory", "has_older_data"), [(False, True), (True, True), (False, False)]
)
async def test_an_update_that_renames_the_service_and_reaches_an_empty_host_first(
    site: Site, has_new_directory: bool, has_older_data: bool
) -> None:
    """With a new directory or without data, it is another service, which only shares a mount."""
    await site.start()
    site.rig.channel.claim(
        claim_on("shop", subject="postgres", tenure=9, locations=(locate(str(site.data)),))
    )
    site.hear_of_owner(tenure=1)
    anonymous = DataMount("/volumes/anonymous", "0" * 64)
    further = DataMount("/srv/shop/new", target="/new") if has_new_directory else anonymous
    renamed = structs.replace(
        site.db(), data=(DataMount(str(site.data)), further), has_older_data=has_older_data
    )
    loses = has_new_directory or not has_older_data
    assert bool(data_elsewhere(renamed, site.ledger)) is loses
    site.rig.connect(renamed.id)
    site.rig.inventory.put(renamed)
    assert await site.own.check.catch_up()
    assert bool(site.ledger.owners_elsewhere(DB)) is loses


@pytest.mark.parametrize("stored", ["no", "by this release", "by the previous release"])
async def test_a_container_that_runs_on_a_bridge_with_the_name_of_a_tulle_network_claims_nothing(
    site: Site, stored: str
) -> None:
    """It would lock out the host that runs the project on tulle, or later share its clients."""
    bridged = structs.replace(site.db(), interfaces=(Interface(veth="te9", network_name="shop_default"),))
    if stored != "no":
        site.rig.inventory.put(
            bridged if stored == "by this release" else structs.replace(bridged, data=None)
        )
    await site.start()  # its mock of `uses_tulle` is true, as the real one is for that name
    site.rig.inventory.put(bridged)
    assert await site.own.check.catch_up()
    assert not site.ledger.own_claims()
    assert not site.own.upgraded


@pytest.mark.parametrize(("noticed_here", "is_refused"), [("db:/init", True), ("shop_data", False)])
def test_the_settings_that_a_trial_has_left_here_do_not_let_an_empty_copy_start(
    site: Site, noticed_here: str, is_refused: bool
) -> None:
    """``down --volumes`` leaves ./init. A volume that was in use here may have got data since it was read."""
    mounts = DataMount("/srv/shop/init", target="/init"), DataMount("/volume", "shop_data", "/data", True)
    site.hear(*(claim_on("shop", kind=ClaimKind.UNCLAIMED, subject=key) for key in ("db:/init", "shop_data")))
    site.rig.channel.claim(claim_on("shop", kind=ClaimKind.UNCLAIMED, subject=noticed_here))
    new = structs.replace(site.db(), data=mounts, has_run=False)
    assert ("would start empty" in data_elsewhere(new, site.ledger)) is is_refused


async def test_claims_without_containers_are_limited_and_the_established_ones_stay(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a CI runner: each job has its own project name, and mounts a directory that stays."""
    monkeypatch.setattr(own_claims, "MAX_UNUSED", 3)
    await site.start()
    await site.run_db()
    locations = (locate(str(site.data)),)
    site.rig.channel.claim(claim_on("blog", tenure=9, locations=locations))
    site.rig.channel.claim(claim_on("moved", generation=2))
    for job in range(10):
        site.rig.channel.claim(claim_on(f"job{job}", tenure=2, locations=locations))
    assert await site.own.check.catch_up()
    projects = {claim.project for claim in site.rig.channel.claims(ClaimKind.DATA)}
    assert len(projects) == 4
    assert projects > {"shop", "blog", "moved"}


async def test_watching_the_data_of_a_stopped_service_does_not_read_all_claims(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = []
    monkeypatch.setattr(own_claims, "FIRST_POLL", 0.001)
    monkeypatch.setattr(own_claims, "is_deleted", lambda location: looks.append(location) or len(looks) > 8)
    site.rig.channel.claim(claim_on("shop", locations=(locate(str(site.data)),)))
    ended = asyncio.Event()
    monkeypatch.setattr(site.rig.channel, "release", lambda claim: ended.set())
    await site.start()
    await asyncio.wait_for(ended.wait(), 30)
    assert site.passes <= 3
