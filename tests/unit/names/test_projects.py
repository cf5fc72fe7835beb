import pytest

from tulle.names.hostname import is_hostname
from tulle.names.projects import Project, entries_for

CONTAINER_ID = "0123456789ab" + "c" * 52


@pytest.mark.parametrize("length", [63, 64])
@pytest.mark.parametrize("suffix", ["-web-1", "-web-run-ba9876543210"])
def test_a_container_is_in_its_project_even_if_its_name_is_too_long_for_dns(suffix: str, length: int) -> None:
    name = suffix.rjust(length, "p")
    project = Project.of(entries_for(name.removesuffix(suffix), "web", [], name, CONTAINER_ID))
    records = (f"{label}.proxy.tulle.internal." for label in (name, "web", CONTAINER_ID[:12]))
    assert project.includes(filter(is_hostname, records))
