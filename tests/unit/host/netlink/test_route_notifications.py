"""The routes that come with each container do not make the daemon read all routes again."""

import pytest

from tulle.host.firewall.marks import OTHER_BRIDGES
from tulle.host.firewall.other_bridges import concerns_bridges
from tulle.host.netlink.encoding import encode_body
from tulle.host.netlink.netlink_socket import encode
from tulle.host.netlink.requests import DELROUTE, LOCAL_TABLE, MAIN_TABLE, NEWROUTE, SCOPE_LINK
from tulle.host.netlink.reserved_subnets import METRIC
from tulle.host.netlink.route_conflicts import changes_subnet


def notification(kind: int = NEWROUTE, **attributes: object) -> bytes:
    return encode(kind, 0, 0, encode_body(kind, {"scope": SCOPE_LINK}, list(attributes.items())))


def test_own_routes_matter_only_when_they_are_removed() -> None:
    assert changes_subnet(notification(RTA_PRIORITY=100))
    assert changes_subnet(notification(DELROUTE, RTA_PRIORITY=METRIC))
    assert not changes_subnet(notification(RTA_PRIORITY=METRIC))


@pytest.mark.parametrize(
    ("data", "matters"),
    [
        pytest.param(notification(RTA_TABLE=MAIN_TABLE, RTA_DST="172.18.0.0"), True, id="a new bridge"),
        pytest.param(notification(DELROUTE, RTA_TABLE=OTHER_BRIDGES), True, id="a lost copy"),
        pytest.param(notification(RTA_TABLE=100, RTA_GATEWAY="192.0.2.1"), True, id="a new uplink"),
        pytest.param(notification(RTA_TABLE=MAIN_TABLE, RTA_DST="fe80::"), False, id="a veth's link"),
        pytest.param(notification(RTA_TABLE=LOCAL_TABLE, RTA_DST="ff00::"), False, id="a veth's multicast"),
    ],
)
def test_routes_that_concern_other_bridges(data: bytes, matters: bool) -> None:
    assert concerns_bridges(data) is matters
