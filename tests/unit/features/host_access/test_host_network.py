"""Which services in the host's network get a note. ``systems/compose/test_shapes.py`` has a real project."""

from types import SimpleNamespace

from testlib.problem_codes import provoked_alone
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.host_access.host_network import split_projects
from tulle.problems import Code, Problem
from tulle.resources.labels import Labels


def notes(project: str, network: str) -> list[Problem]:
    """Of the other hosts, only h2 has containers, of the project "shop"."""
    labels = Labels.of({"com.docker.compose.project": project, "com.docker.compose.service": "hub"}, ())
    hub = ContainerInfo(id="1", runtime=Runtime.DOCKER, name="hub", labels=labels, networks=(network,))
    advertised = SimpleNamespace(project_entries=lambda name: {2: {name} & {"shop"}, 3: set()})
    hosts = {number: SimpleNamespace(display_name=f"h{number}") for number in (2, 3)}
    node = SimpleNamespace(networks=SimpleNamespace(hosts=advertised), hosts=hosts)
    return list(split_projects(SimpleNamespace(active=lambda: [hub]), node))


def test_the_note_has_the_setting_and_the_other_hosts() -> None:
    line = provoked_alone(Code.HOST_NETWORK_LIMITED, notes("shop", "host"))
    assert "hub has network_mode: host" in line
    assert "networks of h2;" in line


def test_other_containers_get_none() -> None:
    assert notes("blog", "host") == notes("", "host") == notes("shop", "shop_default") == []
