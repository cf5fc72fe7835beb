"""Which containers announce their Compose project."""

from unittest.mock import Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime
from tulle.features.published_ports.projects import ProjectRecords
from tulle.resources.labels import Labels


@pytest.mark.parametrize(
    ("published", "announced"),
    [("web", ["shop"]), ("www", ["shop"]), ("front", ["shop"]), ("web.proxy", ["shop"]), ("db", [])],
)
def test_a_port_for_any_name_of_a_podman_container(published: str, announced: list[str]) -> None:
    labels = Labels.of({"com.docker.compose.project": "shop", "com.docker.compose.service": "web"}, ())
    web = ContainerInfo(
        id="1", runtime=Runtime.PODMAN, name="front", labels=labels, state=RunState.RUNNING, aliases=("www",)
    )
    inventory = Mock(endpoints_of=lambda _: [Mock(addresses=[])], __iter__=lambda _: iter([web]))
    containers, port = Mock(inventory=inventory, full_name=lambda name, _: name), Mock()
    port.name = published
    ProjectRecords(containers, Mock(of_kind=lambda _: [port])).reconcile(web)
    _, _, names, _ = containers.names.add_internal.call_args.args
    assert names == announced
