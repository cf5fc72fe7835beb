"""The recipe for shared uploads in docs/placement.md, with nginx."""

import re

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY
from lab.engines import joined_engines
from systems.compose.placed_project import PlacedProject
from systems.stack import images
from testlib.health import assert_healthy

RECIPE = (REPOSITORY / "docs/placement.md").read_text().partition("## Share uploads between hosts")[2]
PUT = r"(printf 'PUT /2027/one HTTP/1.0\r\nContent-Length: 7\r\n\r\npicture'; sleep 1) | nc uploads 80"


@pytest.mark.timeout(600)
def test_one_replica_reads_what_another_has_stored(lab: Lab) -> None:
    first, second = engines = joined_engines(lab, 2)
    project = PlacedProject(engines)
    files = zip(
        ("uploads.conf", "compose.yaml"), re.findall(r"^```\w+\n(.*?)^```", RECIPE, re.M | re.S), strict=True
    )
    for name, text in files:
        for engine in engines:
            (project.directory(engine) / name).write_text(text)
    first.docker("import", *images.IMPORT_OPTIONS, images.nginx(lab.directory), "nginx")
    for engine in engines:
        engine.docker("import", *images.IMPORT_OPTIONS, images.stand_in(lab.directory), "my-application")
        assert project.up(engine) == {"uploads": ["h1"], "web": ["h1", "h2"]}
        project.wait_known("uploads", first)
    wait_until(lambda: re.match(r"HTTP/1.1 20[14]", second.inside("gallery-web-1", "sh", "-c", PUT)))
    assert first.inside("gallery-web-1", "wget", "-qO-", "http://uploads/2027/one") == "picture"
    assert_healthy(first.host, second.host)
