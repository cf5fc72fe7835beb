"""What a daemon stores of other hosts' names, and what the next daemon resolves."""

import math
from unittest.mock import Mock

import pytest

from names.builders import OTHER, START, THIRD, Disk, entry, ip, nameserver
from tulle.core.dns.names import learn_from_others
from tulle.core.record_kinds import CORE_KINDS
from tulle.host.state.store import Record
from tulle.mesh.outages import RESTART
from tulle.names import weave
from tulle.names.entry import Entry
from tulle.names.nameserver import Nameserver

ADDRESS = ip("10.32.0.1")


def hear(server: Nameserver, *entries: Entry) -> None:
    server.merge(
        "weave", weave.encode(int(START.wall), {one.key: one for one in entries}), OTHER, True, START
    )


def running(disk: Disk, *entries: Entry) -> Nameserver:
    """As the daemon of a cluster's first host starts it."""
    server = nameserver(restored=disk.records())
    node = Mock(names=server, ipam=None)
    node.mesh.config.known_peers = {}
    learn_from_others(node, others_named=False)
    hear(server, *entries)
    server.tick(START)
    disk.keep(server)
    return server


def alone(disk: Disk) -> Nameserver:
    server = nameserver(restored=disk.records())
    server.known_peers(frozenset())
    server.tick(START)
    return server


def test_names_survive_a_crash_on_a_host_without_policies() -> None:
    running(disk := Disk(), entry("web"))
    again = alone(disk)
    assert again.lookup("web") == ()
    again.host_alive(OTHER, START)
    assert again.lookup("web") == (ADDRESS,)


def test_only_changed_hosts_are_written_and_only_after_a_pause() -> None:
    server = running(Disk(), entry("web"), entry("db", THIRD))
    assert server.next_deadline() == math.inf
    hear(server, entry("cache", THIRD))
    server.tick(START)
    assert server.collect() == []
    server.tick(START.later(2))
    assert [save.key for save in server.collect()] == [str(THIRD)]


def test_a_clean_stop_revives_no_dormant_names_and_is_the_last_update() -> None:
    server = running(disk := Disk(), entry("web"), entry("db", THIRD))
    server.known_peers({OTHER})
    server.peers_gone([THIRD], START)
    server.tick(START.later(RESTART))
    server.save_others(START.later(RESTART))
    hear(server, entry("late"))
    server.tick(START.later(2 * RESTART))
    disk.keep(server)
    again = alone(disk)
    assert (again.lookup("web"), again.lookup("db")) == ((ADDRESS,), ())
    again.host_alive(THIRD, START)
    assert again.lookup("db") == (ADDRESS,)


@pytest.mark.parametrize(
    ("record", "is_damaged"),
    [
        (Record("host-names", "2", b'{"names":[["a.","c",7,0]]}'), False),
        (Record("host-names", "x", b'{"names":[]}'), True),
        (Record("host-names", "2", b"{}"), True),
        (Record("host-names", "2", b'{"names":[["a.","c",-1,0]]}'), True),
    ],
)
def test_damaged_records_are_recognized(record: Record, is_damaged: bool) -> None:
    assert [kind.is_damaged(record) for kind in CORE_KINDS if kind.describes(record)] == [is_damaged]
