"""DNS names follow Podman's database, whatever an earlier daemon has seen."""

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from runtimes.podman.fake_host import FakeHost
from tulle.runtimes.podman.names import PodmanNames


@pytest.mark.parametrize(
    ("in_kernel", "is_infra", "expected"),
    [("web", False, "shop"), ("shop", False, "shop"), ("web", True, "web")],
    ids=["renamed", "killed during the rename", "pod"],
)
async def test_another_name_in_podman(tmp_path: Path, in_kernel: str, is_infra: bool, expected: str) -> None:
    host = FakeHost(tmp_path)
    (record,) = host.containers.attachments
    host.containers.attachments.put(
        structs.replace(record, container=replace(record.container, name=in_kernel))
    )
    host.store({"name": "shop", "pause": is_infra})
    await host.podman._poll()
    await PodmanNames(host.containers, host.podman)._reconcile()
    assert host.dns_names() == [expected]
