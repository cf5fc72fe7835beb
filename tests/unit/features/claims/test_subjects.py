"""Which project names are generic."""

import pytest
from core.containers.records_rig import service

from tulle.features.claims.subjects import name_subject
from tulle.resources.labels import PROJECT


@pytest.mark.parametrize("name", ["docker", "config", "main", "master", "backend", "frontend", "shop"])
def test_a_name_is_claimed_if_it_says_nothing_about_its_project(name: str) -> None:
    container = service("web-1", name, {f"{PROJECT}.working_dir": f"/srv/wiki/{name}"})
    assert (name_subject(container) is None) is (name == "shop")
