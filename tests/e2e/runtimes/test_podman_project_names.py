"""A Compose project on Podman reserves its service names and aliases."""

import pytest

from lab import Lab, wait_until
from lab.podman import NewPodmanHost, PodmanHost, missing
from tulle.resources.labels import PROJECT, SERVICE

pytestmark = [pytest.mark.skipif(bool(missing()), reason=missing()), pytest.mark.long]


@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost], ids=["bolt", "sqlite"])
def test_a_stopped_service_keeps_its_names_until_it_is_removed(lab: Lab, kind: type[PodmanHost]) -> None:
    host = lab.host(kind=kind)
    host.launch()
    aliases = "--network-alias", "db", "--network-alias", "cache"
    in_project = "--network", "tulle", "--label", f"{PROJECT}=blog"
    host.start_container("blog-web-1", *in_project, "--label", f"{SERVICE}=web")
    host.start_container("blog-db-1", *in_project, "--label", f"{SERVICE}=db", *aliases)
    host.start_container("unrelated", "--network", "tulle", *aliases)
    address = host.inspect("unrelated")["NetworkSettings"]["Networks"]["tulle"]["IPAddress"]

    def names_of_unrelated() -> list[str]:
        return [
            name
            for name in ("unrelated", "db", "cache")
            if address in host.in_container("blog-web-1", "nslookup", name, check=False).split()
        ]

    host.podman("stop", "--time", "0", "blog-db-1")
    assert names_of_unrelated() == ["unrelated"]
    host.kill()
    host.relaunch()
    assert names_of_unrelated() == ["unrelated"]
    host.podman("rm", "blog-db-1")
    wait_until(lambda: len(names_of_unrelated()) == 3, what="the project has released its names")
