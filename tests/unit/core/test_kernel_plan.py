"""The desired kernel state for a daemon's options."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from tulle.config.options import LaunchOptions
from tulle.core.kernel_plan import kernel_plan
from tulle.datapath.tables import Hop, ShortId, Tables
from tulle.mesh.peername import PeerName

NEAR, FAR = Hop("10.0.0.2", "10.0.0.1"), Hop("192.0.2.2", "10.0.0.1")
FOUND = Tables(ShortId(1), {ShortId(2): NEAR, ShortId(3): FAR}, {ShortId(2): NEAR, ShortId(3): FAR})


@pytest.mark.parametrize(
    ("password", "trusted", "kept"),
    [
        (None, (), {NEAR, FAR}),
        ("secret", (), set()),
        ("secret", (IPv4Network("10.0.0.0/24"),), {NEAR}),
    ],
)
def test_adopted_hops_stay_only_if_this_daemon_allows_them(
    password: str | None, trusted: tuple[IPv4Network, ...], kept: set[Hop]
) -> None:
    options = LaunchOptions(nickname="h", password=password, trusted_subnets=trusted)
    found = kernel_plan(options, PeerName(1)).allowed_tables(FOUND, "")
    assert set(found.routes.values()) == set(found.direct.values()) == kept


def test_no_tunnel_of_another_password_stays() -> None:
    options = LaunchOptions(nickname="h")
    assert kernel_plan(options, PeerName(1), "new").allowed_tables(FOUND, "new") == FOUND
    found = kernel_plan(options, PeerName(1), "new").allowed_tables(FOUND, "old")
    assert not found.routes
    assert not found.direct


def test_a_member_keeps_only_trusted_tunnels_and_none_of_an_unauthenticated_cluster() -> None:
    options = LaunchOptions(nickname="h", password="secret", trusted_subnets=(IPv4Network("10.0.0.0/24"),))
    plan = replace(kernel_plan(options, PeerName(1), "new"), same_cluster=True)
    assert set(plan.allowed_tables(FOUND, "old").routes.values()) == {NEAR}
    assert not plan.allowed_tables(FOUND, "").routes


def test_frames_bypass_the_bridge_by_default() -> None:
    assert kernel_plan(LaunchOptions(nickname="h"), PeerName(1)).bypass
    assert not kernel_plan(LaunchOptions(nickname="h", no_bypass=True), PeerName(1)).bypass
