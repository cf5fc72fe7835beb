"""A limit is a problem from the moment that it is reached."""

from ipaddress import IPv4Address

import pytest

from features.feature_rig import FeatureRig
from testlib.problem_codes import provoked
from tulle.features.limits import feature
from tulle.networks.network import Network
from tulle.problems import Code
from tulle.resources.channel import ID_SIZE, PublishedPort


@pytest.mark.parametrize(
    ("limit", "what"),
    [
        ("MAX_NETWORKS", "networks"),
        ("MAX_ENTRIES", "DNS records"),
        ("MAX_SETTINGS", "drains"),
        ("MAX_PORTS", "published ports"),
        ("MAX_TOKENS", "open join tokens"),
    ],
)
def test_a_limit_is_reported_when_it_is_reached(
    rig: FeatureRig, monkeypatch: pytest.MonkeyPatch, limit: str, what: str
) -> None:
    monkeypatch.setattr(feature, limit, 2)
    node, other = rig.node, rig.add_host(2)
    limits = feature.Limits(rig.core, lambda: node.settings.of_kind(PublishedPort))
    other.node.members.commands.invite(3600, rig.world.now)  # only this host's own tokens count
    rig.world.pass_time(1)
    for number in (1, 2):
        assert limits.problems() == []
        node.networks.create(Network(name=f"net{number}", subnet=f"10.1.{number}.0/24"), rig.world.now)
        node.members.commands.invite(3600, rig.world.now)
        node.names.add("web", "web", IPv4Address(f"10.32.0.{number}"), rig.world.now)
        node.settings.add(bytes([number]) * ID_SIZE, PublishedPort("tcp", number, "web", 80))
    assert f"{what} is reached (2, limit 2)" in provoked(Code.LIMIT_REACHED, limits.problems())
