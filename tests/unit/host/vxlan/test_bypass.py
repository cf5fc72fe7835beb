import socket
import struct

from tulle.host.vxlan.bypass import VethState, container_veths, port_options, program_changes

NEWLINK, DELLINK = 16, 17
NAME, MASTER = 3, 10
BRIDGE = 7


def attribute(kind: int, content: bytes) -> bytes:
    padding = bytes(-len(content) % 4)
    return struct.pack("=HH", 4 + len(content), kind) + content + padding


def message(
    index: int, name: str, master: int | None = BRIDGE, kind: int = NEWLINK, family: int = socket.AF_UNSPEC
) -> bytes:
    body = struct.pack("=BxHiII", family, 1, index, 0, 0) + attribute(NAME, name.encode() + b"\0")
    if master is not None:
        body += attribute(MASTER, struct.pack("=I", master))
    return struct.pack("=IHHII", 16 + len(body), kind, 0, 0, 0) + body


def test_container_veths_are_parsed_from_link_messages() -> None:
    data = message(3, "tl0123456789ab") + message(4, "teffffffffffff", master=None)
    assert list(container_veths(data)) == [
        VethState(3, "tl0123456789ab", up=False, master=BRIDGE, mtu=0),
        VethState(4, "teffffffffffff", up=False, master=0, mtu=0),
    ]


def test_ports_to_which_a_bridge_does_not_forward_everything() -> None:
    def told(has_transport: bool, **options: int) -> bool:
        numbers = {"state": 1, "learning": 8, "flood": 9, "isolated": 33}
        nested = b"".join(attribute(numbers[key], bytes([value])) for key, value in options.items())
        flags = 0x10000 if has_transport else 0
        body = struct.pack("=BxHiII", socket.AF_BRIDGE, 1, 4, flags, 0) + attribute(NAME, b"tl0123456789ab\0")
        body += attribute(12 | 0x8000, nested)
        ((index, name, is_open),) = port_options(
            struct.pack("=IHHII", 16 + len(body), NEWLINK, 0, 0, 0) + body
        )
        assert (index, name) == (4, "tl0123456789ab")
        return is_open

    assert told(True, state=3, learning=1, flood=1, isolated=0)
    assert told(False, state=0, learning=1), "the container's end is down"
    assert not told(True, state=0)
    assert not told(True, state=3, flood=0)
    assert not told(True, state=3, isolated=1)


def test_other_links_are_no_container_veths() -> None:
    others = [
        message(5, "tulle-vx"),
        message(6, "tl0123456789"),
        message(8, "tl0123456789ab", kind=DELLINK),
        message(9, "tl0123456789ab", family=socket.AF_BRIDGE),
    ]
    assert list(container_veths(b"".join(others))) == []


def test_a_damaged_message_ends_the_parsing() -> None:
    assert list(container_veths(bytes(64))) == []
    assert list(container_veths(message(3, "tl0123456789ab")[:24])) == []


def test_links_that_lost_or_got_their_program() -> None:
    lost, got = (struct.pack("=IHHIIB3xiIII", 36, kind, 0, 0, 0, 0, 5, 0, 0, 0) for kind in (37, 44))
    assert list(program_changes(lost + message(3, "tl0123456789ab") + got)) == [(5, False), (5, True)]
