"""The notes from which hosts with 0.16 learn a project's names."""

import pytest
from msgspec import structs

from core.containers.records_rig import service
from tulle.core.containers.project_notes import entries_for

CONTAINER_ID = "0123456789ab" + "c" * 52


@pytest.mark.parametrize("suffix", ["-web-1", "-web-run-ba9876543210"])
@pytest.mark.parametrize("length", [63, 64])
def test_a_container_is_recognized_by_its_id_if_its_name_is_too_long_for_dns(
    suffix: str, length: int
) -> None:
    name = suffix.rjust(length, "p")
    project = name.removesuffix(suffix)
    container = structs.replace(service("web", project, aliases=("WWW",)), id=CONTAINER_ID, name=name)
    member = f"@{project}-web" if length == 63 else "@0123456789ab"
    assert entries_for(container) == {"web", "www", member}
