"""Which services in the host's network get a note. ``systems/compose/test_shapes.py`` has a real project."""

from types import SimpleNamespace

from features.feature_rig import FeatureRig
from testlib.problem_codes import provoked_alone
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.host_access.host_network import split_projects
from tulle.problems import Code, Problem
from tulle.resources.containers.record import ContainerRecord, State
from tulle.resources.labels import Labels


def notes(project: str, network: str) -> list[Problem]:
    """Of the other hosts, only h2 has containers, of the project "shop"."""
    labels = Labels.of({"com.docker.compose.project": project, "com.docker.compose.service": "hub"}, ())
    hub = ContainerInfo(id="1", runtime=Runtime.DOCKER, name="hub", labels=labels, networks=(network,))
    rig = FeatureRig()
    rig.node.containers.put(ContainerRecord(id="web", project=project))
    rig.add_host(2).node.containers.put(ContainerRecord(id="db", project="shop", state=State.CREATED))
    rig.add_host(3)
    rig.world.pass_time(1)
    return list(split_projects(SimpleNamespace(active=lambda: [hub]), rig.node))


def test_the_note_has_the_setting_and_the_other_hosts() -> None:
    line = provoked_alone(Code.HOST_NETWORK_LIMITED, notes("shop", "host"))
    assert "hub has network_mode: host" in line
    assert "networks of h2;" in line


def test_other_containers_get_none() -> None:
    assert notes("blog", "host") == notes("", "host") == notes("shop", "shop_default") == []
