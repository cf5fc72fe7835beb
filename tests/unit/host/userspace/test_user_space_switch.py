"""The switch in user space follows the rules of the eBPF program."""

from tulle.datapath.tables import ShortId, Tables, Tree, sleeve_hop
from tulle.host.bpf.layout import Counter
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.host.sleeve.vnet_header import NO_OFFLOAD, PREFIX, TAP_HEADER, plain_prefix, read_tap_header
from tulle.host.userspace.switch import LOCAL_MAC_TIME, MOVE_PAUSE, Switch
from tulle.networks.mac_address import PREFIX as PREFIX_OF_ISOLATED

ME, RELAY, FAR = ShortId(1), ShortId(2), ShortId(3)
HERE, THERE, ALL = b"\x02\0\0\0\0\x01", b"\x02\0\0\0\0\x03", b"\xff" * 6
IP = b"\x08\0" + bytes(46)
RESOLVER = b"\xa9\xfe\x35\x35"


class Clocked(Switch):
    """With a clock that the test sets."""

    def __init__(self) -> None:
        self.now = 1000.0
        super().__init__(lambda: self.now)
        hop = sleeve_hop(RELAY)
        self.tables = Tables(
            ME,
            routes={RELAY: hop, FAR: hop},
            trees={ME: Tree(None, ((RELAY, hop),)), FAR: Tree(RELAY), RELAY: Tree(RELAY)},
        )
        self.resolver = RESOLVER

    def out(
        self, dst: bytes, src: bytes = HERE, rest: bytes = b"\x08\0" + bytes(46)
    ) -> list[tuple[int, ...]]:
        """Where a frame of the bridge goes: to whom, from whom, over whom."""
        frame = memoryview(bytearray(NO_OFFLOAD + bytes(TAP_HEADER.size) + dst + src + rest))
        return [read_tap_header(one)[2:5] for one in self.from_bridge(frame, _copy)]

    def come(
        self, dst: bytes, src: bytes, to: ShortId = ME, origin: ShortId = FAR, via: ShortId = RELAY
    ) -> bool:
        """Whether a frame from another host is handed to the bridge."""
        return self.from_wire(plain_prefix(ME, FAR, via) + dst + src + bytes(48), _copy)[0]


def _copy(frame: memoryview | bytes) -> memoryview:
    return memoryview(bytearray(frame))


def test_unknown_addresses_are_flooded_and_known_ones_are_sent_to_one_host() -> None:
    switch = Clocked()
    assert switch.out(THERE) == [(RELAY, ME, RELAY)]
    assert switch.come(HERE, THERE)
    assert switch.out(THERE) == [(FAR, ME, RELAY)]
    assert switch.traffic(FAR).tx_packets == switch.traffic(FAR).rx_packets == 1
    assert switch.out(HERE, b"\x02\0\0\0\0\x09") == [], "it is here"


def test_broadcasts_are_accepted_only_from_the_parent() -> None:
    switch = Clocked()
    assert switch.come(ALL, THERE)
    assert not switch.come(ALL, THERE, via=FAR)
    assert switch.counters[Counter.DROP_NOT_PARENT] == 1


def test_a_frame_for_another_host_is_passed_on_but_never_back() -> None:
    switch = Clocked()
    switch.tables = Tables(ME, routes={FAR: sleeve_hop(FAR), RELAY: sleeve_hop(RELAY)})
    frame = plain_prefix(FAR, RELAY, RELAY) + THERE + HERE + bytes(48)
    here, (passed,) = switch.from_wire(frame, _copy)
    assert not here
    assert read_tap_header(passed)[1:5] == (63, FAR, RELAY, FAR)
    assert switch.from_wire(plain_prefix(RELAY, FAR, RELAY) + frame[PREFIX:], _copy) == (False, [])
    assert switch.counters[Counter.DROP_LOOP] == 1


def test_an_address_moves_between_hosts_but_not_immediately() -> None:
    switch = Clocked()
    switch.out(ALL, THERE)
    assert not switch.come(HERE, THERE), "bridges that were connected behind our back"
    switch.now += MOVE_PAUSE + 0.1
    assert switch.come(HERE, THERE)
    switch.out(ALL, HERE)
    switch.now += LOCAL_MAC_TIME + 1
    assert switch.out(HERE, b"\x02\0\0\0\0\x09") == [(RELAY, ME, RELAY)], "a silent one is looked for again"


def test_frames_of_isolated_networks_are_relayed_but_not_delivered() -> None:
    switch = Clocked()
    isolated = PREFIX_OF_ISOLATED + b"\0\x07\0\x01"
    assert not switch.come(ALL, isolated)
    assert switch.out(ALL, isolated) == []
    assert switch.come(ALL, THERE)


def test_host_local_frames_are_not_forwarded() -> None:
    switch = Clocked()
    arp = b"\x08\x06" + bytes(14) + RESOLVER + bytes(6) + bytes(4) + bytes(18)
    advert = b"\x86\xdd" + bytes(6) + b"\x3a\xff" + bytes(32) + b"\x86" + bytes(7)
    assert switch.out(ALL, rest=arp) == switch.out(ALL, rest=advert) == []
    assert switch.out(b"\x01\x80\xc2\0\0\0") == []
    assert switch.counters[Counter.DROP_RESOLVER_ARP] == switch.counters[Counter.DROP_ROUTER_ADVERT] == 1


def test_traffic_is_counted_by_pair_until_it_is_read() -> None:
    switch = Clocked()
    assert switch.come(HERE, THERE)
    assert switch.come(ALL, THERE)
    packet = b"\x08\0" + bytes(12) + b"\x0a\0\0\x01\x0a\0\0\x03" + bytes(26)
    for _ in range(2):
        switch.out(THERE, rest=packet)
    addresses = (b"\x0a\0\0\x01", b"\x0a\0\0\x03")
    assert switch.new_traffic() == {
        Pair(THERE, HERE): PairTraffic(1, 60, bytes(4), bytes(4)),
        Pair(HERE, THERE): PairTraffic(2, 120, *addresses),
    }
    assert switch.new_traffic() == {}
