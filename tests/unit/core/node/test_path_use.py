"""Which next hops the kernel's counters show as used."""

from collections import defaultdict

from tulle.core.node.path_use import PathUse
from tulle.datapath.tables import Hop, ShortId, Tables, sleeve_hop
from tulle.host.bpf.layout import Traffic

NEIGHBOUR, BEHIND_NEIGHBOUR, OVER_SLEEVE = ShortId(2), ShortId(3), ShortId(4)
HOP = Hop("10.0.0.2", "10.0.0.1")


def path_use() -> tuple[PathUse, dict[ShortId, Traffic]]:
    counters: dict[ShortId, Traffic] = defaultdict(Traffic)
    use = PathUse(counters.__getitem__)
    routes = {NEIGHBOUR: HOP, BEHIND_NEIGHBOUR: HOP, OVER_SLEEVE: sleeve_hop(OVER_SLEEVE)}
    use.set_tables(Tables(self_id=ShortId(1), routes=routes))
    return use, counters


def test_traffic_over_a_relay_uses_the_path_to_the_relay() -> None:
    use, counters = path_use()
    assert use.poll(0) == set()
    counters[BEHIND_NEIGHBOUR] = Traffic(tx_bytes=1400)
    assert use.poll(1) == {"10.0.0.2"}
    assert use.poll(2) == set()
    counters[NEIGHBOUR] = Traffic(relay_bytes=1400)
    assert use.poll(3) == {"10.0.0.2"}


def test_small_packets_count_when_they_add_up_to_a_large_one() -> None:
    use, counters = path_use()
    counters[NEIGHBOUR] = Traffic(tx_bytes=600)
    assert use.poll(0) == set()
    counters[NEIGHBOUR] = Traffic(tx_bytes=1200)
    assert use.poll(1) == {"10.0.0.2"}


def test_only_kernel_routes_are_read_and_once_a_second() -> None:
    use, counters = path_use()
    use.poll(0)
    assert counters.keys() == {NEIGHBOUR, BEHIND_NEIGHBOUR}
    counters[NEIGHBOUR] = Traffic(tx_bytes=1400)
    assert use.poll(0.5) == set()
    assert use.poll(1) == {"10.0.0.2"}
