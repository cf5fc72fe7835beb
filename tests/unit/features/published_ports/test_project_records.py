"""Which containers announce their Compose project."""

from unittest.mock import Mock

import pytest
from core.containers.records_rig import RecordsRig, service

from tulle.config.options import LaunchOptions
from tulle.features.published_ports.feature import PublishedPorts
from tulle.networks.overlaps import OverlapState
from tulle.resources.channel import PublishedPort


@pytest.mark.parametrize(
    ("published", "is_announced"),
    [("web", True), ("www", True), ("web-1", True), ("web.proxy", True), ("db", False)],
)
def test_a_port_for_any_name_of_a_podman_container(published: str, is_announced: bool) -> None:
    rig = RecordsRig()
    core = Mock(runner=rig.runner, containers=rig.containers, inventory=rig.inventory)
    core.container_records, core.options = rig.records, LaunchOptions()
    feature = PublishedPorts(core, OverlapState())
    rig.completers.append(feature.complete_record)
    rig.inventory.put(service("web-1", aliases=("www",)))
    rig.connect("web-1")
    setting = PublishedPort("tcp", 443, published, 80)
    rig.node.settings.add(bytes(8), setting)
    feature.shared_state_changed()
    assert rig.names_of("web-1") == ({"_project._0-0._tcp.shop"} if is_announced else set())
    rig.node.settings.remove(setting)
    feature.shared_state_changed()
    assert rig.names_of("web-1") == set()
