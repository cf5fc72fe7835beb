import socket
import struct

from tulle.host.containers.bridge import OPEN_PORT
from tulle.host.netlink.keywords import PortOption
from tulle.host.netlink.link_events import (
    FilterChanged,
    LinkChanged,
    LinkRemoved,
    PortChanged,
    QdiscChanged,
    link_events,
)
from tulle.host.netlink.values import Link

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


def test_link_messages_become_events() -> None:
    data = message(3, "one") + message(4, "two", master=None) + message(5, "gone", kind=DELLINK)
    assert list(link_events(data)) == [
        LinkChanged(Link(3, "one", master=BRIDGE, flags=0, hardware_type=1)),
        LinkChanged(Link(4, "two", flags=0, hardware_type=1)),
        LinkRemoved(5, "gone"),
    ]
    assert list(link_events(data, is_watched=lambda index: index == 5)) == [LinkRemoved(5, "gone")]


def test_ports_to_which_a_bridge_does_not_forward_everything() -> None:
    def is_open(has_carrier: bool, **options: int) -> bool:
        numbers = {"state": 1, "learning": 8, "flood": 9, "isolated": 33}
        nested = b"".join(attribute(numbers[key], bytes([value])) for key, value in options.items())
        flags = 0x10000 if has_carrier else 0
        body = struct.pack("=BxHiII", socket.AF_BRIDGE, 1, 4, flags, 0) + attribute(NAME, b"tl0123456789ab\0")
        body += attribute(12 | 0x8000, nested)
        (event,) = link_events(struct.pack("=IHHII", 16 + len(body), NEWLINK, 0, 0, 0) + body)
        assert isinstance(event, PortChanged)
        assert (event.link.index, event.link.name) == (4, "tl0123456789ab")
        return not event.link.other_port_options(OPEN_PORT | {PortOption.ISOLATED: 0})

    assert is_open(True, state=3, learning=1, flood=1, isolated=0)
    assert is_open(False, state=0, learning=1), "the container's end is down"
    assert not is_open(True, state=0)
    assert not is_open(True, state=3, flood=0)
    assert not is_open(True, state=3, isolated=1)


def test_a_port_that_leaves_its_bridge_is_not_gone() -> None:
    assert list(link_events(message(4, "one", kind=DELLINK, family=socket.AF_BRIDGE))) == []


def test_a_damaged_message_ends_the_parsing() -> None:
    for data in (b"", bytes(64), message(3, "one")[:24], message(3, "one", kind=DELLINK)[:20]):
        assert list(link_events(data)) == []


def test_changes_of_qdiscs_and_filters() -> None:
    def events(kind: int, parent: int) -> list[object]:
        return list(link_events(struct.pack("=IHHIIB3xiIII", 36, kind, 0, 0, 0, 0, 5, 0, parent, 0)))

    root, clsact = 0xFFFFFFFF, 0xFFFFFFF1
    assert events(36, root) == [QdiscChanged(5, is_added=True)]
    assert events(36, clsact) == []
    assert events(37, root) == [QdiscChanged(5, is_added=False), FilterChanged(5, is_added=False)]
    assert events(37, clsact) == events(45, clsact) == [FilterChanged(5, is_added=False)]
    assert events(44, clsact) == [FilterChanged(5, is_added=True)]
