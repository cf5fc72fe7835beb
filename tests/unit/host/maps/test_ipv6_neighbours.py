"""IPv6 addresses in the kernel's tables."""

from typing import Any, cast
from unittest.mock import patch

import pytest

from tulle.datapath.tables import BY_ROUTE, Hop, ShortId, Tables, Tree, stand_in
from tulle.host.maps.ipv6_neighbours import Ipv6Neighbours

ME, PEER, FAR = ShortId(1), ShortId(2), ShortId(3)


class FakeMap(dict[Any, Any]):
    """A kernel map."""

    set = dict.__setitem__
    delete = dict.__delitem__


def tables(direct: str, route: str) -> Tables:
    hop = Hop(route, BY_ROUTE)
    return Tables(
        ME, {PEER: Hop(direct, BY_ROUTE)}, {PEER: hop, FAR: hop}, {PEER: Tree(route, ((FAR, hop),))}
    )


@pytest.fixture
def neighbours() -> Ipv6Neighbours:
    return Ipv6Neighbours(cast(Any, FakeMap()), cast(Any, FakeMap()))


def test_frames_take_the_route_over_ipv6_while_a_host_connects_over_ipv4(neighbours: Ipv6Neighbours) -> None:
    wanted = tables("10.0.0.2", "fd00::2")
    in_kernel = neighbours.to_kernel(wanted)
    assert in_kernel.direct == wanted.direct
    assert in_kernel.routes[PEER].remote_ip == in_kernel.trees[PEER].parent
    assert in_kernel.routes[PEER].remote_ip in {stand_in(PEER), stand_in(FAR)}
    neighbours.forget_others(wanted)
    assert neighbours.from_kernel(in_kernel) == wanted


def test_an_address_that_a_host_no_longer_has_is_left_out(neighbours: Ipv6Neighbours) -> None:
    """The kernel's tables have room for one IPv6 address of each host."""
    wanted = tables("fd00::7", "fd00::2")
    assert neighbours.to_kernel(Tables(ME, wanted.direct, {}, wanted.trees)).trees == {}


def test_the_maps_are_read_only_while_they_may_have_entries() -> None:
    addresses, senders = FakeMap({FAR: "of a previous daemon"}), FakeMap()
    neighbours = Ipv6Neighbours(cast(Any, addresses), cast(Any, senders))
    ipv4, ipv6 = tables("10.0.0.2", "10.0.0.2"), tables("fd00::2", "fd00::2")

    def reads_for(wanted: Tables) -> int:
        neighbours.to_kernel(wanted)
        with patch.object(addresses, "items", wraps=addresses.items) as read:
            neighbours.forget_others(wanted)
        assert len(addresses) == len(senders) == (wanted is ipv6)
        return read.call_count

    assert [reads_for(wanted) for wanted in (ipv4, ipv4, ipv6, ipv4, ipv4)] == [1, 0, 1, 1, 0]
