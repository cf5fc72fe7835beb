"""Podman containers whose exit is not reported."""

from typing import Any, cast
from unittest.mock import Mock

import pytest
from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePublished, FakeVeths

from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachment, Attachments
from tulle.host.containers.veth import Wiring
from tulle.host.state.store import Record
from tulle.networks.endpoints import PODMAN
from tulle.runtimes.podman import killed_containers
from tulle.runtimes.podman.killed_containers import KilledContainers

BOX = "netns:box"


async def test_names_are_away_while_it_has_no_process_also_after_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    veths, names, empty = FakeVeths(), FakeNames(), {BOX}
    monkeypatch.setattr(killed_containers, "_without_processes", lambda _: set(empty))
    disk: list[Record] = []

    def start() -> Containers:
        records = Attachments(disk[-1:], lambda one: disk.append(Record(one.kind, one.key, one.value)))
        parts = FakeAddresses(), names, FakeFiles(), veths, Mock(**SHARED_ONLY), records, FakePublished()
        return Containers(*cast(Any, parts))

    containers = start()
    endpoint = veths.add(BOX, "10.40.0.1/16", wiring=Wiring(engine=PODMAN))
    containers.attachments.put(Attachment.of(endpoint))
    names.put(BOX, "web", [endpoint.addresses[0].ip])
    before, check = names.records_of(BOX), KilledContainers(containers).check
    await check.finish()
    assert names.records_of(BOX) == before, "it may be starting"
    await check.finish()
    assert names.records_of(BOX) == []
    check = KilledContainers(start()).check
    await check.finish()
    assert names.records_of(BOX) == []
    empty.clear()
    await check.finish()
    assert names.records_of(BOX) == before
