"""Which data without a claim this host tells others about, and at what cost."""

import asyncio
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
from core.containers.records_rig import ME, RecordsRig, service

from tulle.core.containers.inventory import RunState
from tulle.features.claims import unclaimed_data
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.unclaimed_data import UnclaimedData
from tulle.host.containers.local_data import DataMount
from tulle.resources.containers.record import Claim, ClaimKind


async def test_notices_are_limited_polled_in_turns_and_end_with_a_claim(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = []
    for name, value in {"MAX_NOTICES": 4, "POLLED_AT_ONCE": 2, "FIRST_POLL": 60, "LAST_POLL": 60}.items():
        monkeypatch.setattr(unclaimed_data, name, value)
    monkeypatch.setattr(unclaimed_data, "_is_deleted", lambda notice: looks.append(notice.subject))
    (tmp_path / "rows").touch()
    rig = RecordsRig()
    rig.node.hosts = MagicMock(me=ME)
    ledger = Ledger(rig.node)
    data = UnclaimedData(Mock(runner=rig.runner, inventory=rig.inventory), ledger)
    task = asyncio.create_task(data.check.run(immediately=False))
    await asyncio.sleep(0)
    data.volumes_listed(("shop", DataMount(str(tmp_path), f"volume{number}")) for number in range(9))
    assert await data.check.catch_up()
    generation = rig.channel.generation
    assert await data.check.catch_up()
    noticed = sorted(notice.subject for notice in ledger.own_notices())
    assert (len(noticed), sorted(looks), rig.channel.generation) == (4, noticed, generation)

    rig.channel.claim(Claim(kind=ClaimKind.DATA, project="shop", subject="db", mounts=(noticed[0],)))
    assert await data.check.catch_up()
    assert sorted(notice.subject for notice in ledger.own_notices()) == noticed[1:]
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_the_directory_of_a_stored_container_is_noticed_at_the_start(tmp_path: Path) -> None:
    (tmp_path / "rows").touch()
    rig, tasks = RecordsRig(), list[asyncio.Task[None]]()
    rig.node.hosts = MagicMock(me=ME)
    rig.runner.spawn = lambda work: tasks.append(asyncio.create_task(work))
    mounts = (DataMount(str(tmp_path), target="/data"),)
    rig.inventory.put(service("db-1", data=mounts, has_run=True, state=RunState.UNKNOWN))
    rig.inventory.put(service("refused-1", data=mounts, state=RunState.UNKNOWN))
    ledger = Ledger(rig.node)
    data = UnclaimedData(Mock(runner=rig.runner, inventory=rig.inventory), ledger)
    data.start()
    await asyncio.sleep(0)
    assert await data.check.catch_up()
    assert [notice.subject for notice in ledger.own_notices()] == ["db:/data"]
    tasks[0].cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
