"""Which traffic the node is told of, and how many counters that takes."""

from tulle.core.node.path_use import PathUse
from tulle.datapath.tables import ShortId
from tulle.datapath.traffic_report import TrafficReport
from tulle.host.bpf.layout import PeerUse, Traffic

PEER = ShortId(2)
ONLY_PEER = frozenset({PEER})


class Counters:
    def __init__(self) -> None:
        self.marks: dict[ShortId, PeerUse] = {}
        self.bytes = self.reads = 0

    def take_peer_use(self) -> dict[ShortId, PeerUse]:
        marks, self.marks = self.marks, {}
        return marks

    def traffic(self, peer: ShortId) -> Traffic:
        self.reads += 1
        return Traffic(1, self.bytes, 0, 0)


def test_an_idle_host_reads_no_counters() -> None:
    counters = Counters()
    assert PathUse(lambda: counters).poll(0) is None
    assert counters.reads == 0


def test_a_small_packet_needs_a_link_but_no_full_size_probe() -> None:
    counters = Counters()
    counters.marks, counters.bytes = {PEER: PeerUse.OWN_UNICAST}, 42
    assert PathUse(lambda: counters).poll(0) == TrafficReport(partners=ONLY_PEER)


def test_forwarded_traffic_needs_no_link_and_is_followed_until_it_ends() -> None:
    counters = Counters()
    use = PathUse(lambda: counters)
    counters.marks = {PEER: PeerUse.FORWARDED}
    for second in range(3):
        counters.bytes += 1400
        assert use.poll(second) == TrafficReport(bulk=ONLY_PEER)
    assert use.poll(3) is None
    assert use.poll(4) is None
    assert counters.reads == 4


def test_frequent_ticks_do_not_poll_more_often() -> None:
    counters = Counters()
    use = PathUse(lambda: counters)
    use.poll(0)
    counters.marks = {PEER: PeerUse.OWN_UNICAST}
    assert use.poll(0.1) is None
    assert use.poll(1) == TrafficReport(partners=ONLY_PEER)
