"""A limit is a problem from the moment that it is reached."""

from ipaddress import IPv4Address
from unittest.mock import MagicMock

import pytest

from testlib.problem_codes import provoked
from tulle.features.limits import feature
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import Network
from tulle.problems import Code
from tulle.resources.channel import ID_SIZE, PublishedPort, SettingsChannel

HERE, NOW = PeerName(1), Instant(0, 1)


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
    monkeypatch: pytest.MonkeyPatch, limit: str, what: str
) -> None:
    monkeypatch.setattr(feature, limit, 2)
    core = MagicMock()
    node, limits = core.runner.node, feature.Limits(core, lambda: node.settings.of_kind(PublishedPort))
    node.networks, node.names = NetworkChannel(HERE), Nameserver(HERE, "tulle.internal")
    node.settings, node.members.revocation_count = SettingsChannel(), 0
    tokens = node.members.commands.join_tokens.return_value = [MagicMock(creator=b"another host")]
    node.multicast.channel.group_count = core.kernel.published.source_routed = core.options.conn_limit = 0
    for number in (1, 2):
        assert limits.problems() == []
        node.networks.create(Network(name=f"net{number}", subnet=f"10.1.{number}.0/24"), NOW)
        tokens.append(MagicMock(creator=node.members.own.public))
        node.names.add("web", "web", IPv4Address(f"10.32.0.{number}"), NOW)
        node.settings.add(bytes([number]) * ID_SIZE, PublishedPort("tcp", number, "web", 80))
    assert f"{what} is reached (2, limit 2)" in provoked(Code.LIMIT_REACHED, limits.problems())
