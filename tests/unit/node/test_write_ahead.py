"""What is saved, in which batches, and what is tried again."""

from ipaddress import IPv4Interface, IPv4Network
from random import Random

import pytest
from ipam.builders import config

from node.world import Disk
from tulle.errors import StorageError
from tulle.events import Log, Save
from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.ipam.allocator_events import Done, Failed
from tulle.ipam.ring_messages import STATE
from tulle.ipam.stored_addresses import HELD, RING
from tulle.mesh.channel import Broadcast
from tulle.node.write_ahead import RETRY_SECONDS, WriteAhead, synchronous

NOW = Instant(5.0, 5.0)
SUBNET = IPv4Network("10.32.0.0/24")


def record(value: bytes) -> Save:
    return Save("node", "colour", value)


def test_a_record_is_saved_once() -> None:
    disk = Disk()
    ledger = WriteAhead(synchronous(disk.commit))
    ledger.keep(record(b"red"))
    assert ledger.save(NOW) == []
    assert disk.load() == [("node", "colour", b"red")]
    disk.broken = True
    assert ledger.save(NOW) == []
    assert ledger.error is None


def test_a_disk_that_refuses_gives_507_and_the_address_comes_later() -> None:
    disk, ipam = Disk(), Allocator(config(), Random(1))
    disk.broken = True
    ledger = WriteAhead(synchronous(disk.commit), ipam)
    ipam.allocate(1, "a", SUBNET, NOW)
    *lines, failure = ledger.save(NOW)
    assert Log("error", "disk full") in lines
    assert isinstance(failure, Failed)
    assert failure.error.status == 507
    assert "not allocated" in str(failure.error)
    assert ipam.outbox == []
    assert ipam.encode_all("weave", NOW) == []
    assert ledger.save(NOW) == []
    disk.broken = False
    assert ledger.save(NOW.later(RETRY_SECONDS)) == [Log("info", "the state can be written to disk again")]
    assert {kind for kind, _, _ in disk.load()} >= {HELD, RING}
    assert Broadcast(STATE) in ipam.outbox


def test_a_new_request_tries_the_disk_again() -> None:
    disk, ipam = Disk(), Allocator(config(), Random(1))
    disk.broken = True
    ledger = WriteAhead(synchronous(disk.commit), ipam)
    ipam.allocate(1, "a", SUBNET, NOW)
    ledger.save(NOW)
    ipam.allocate(2, "a", SUBNET, NOW)
    assert [type(event) for event in ledger.save(NOW)] == [Failed], "it has no new record"
    disk.broken = False
    ipam.allocate(3, "a", SUBNET, NOW)
    assert Done(3, IPv4Interface("10.32.0.1/24")) in ledger.save(NOW)


def test_only_addresses_were_not_allocated_if_the_disk_fails() -> None:
    disk, ipam = Disk(), Allocator(config(), Random(1))
    disk.broken = True
    ledger = WriteAhead(synchronous(disk.commit), ipam)
    ipam.prime(1, NOW)
    *_, failure = ledger.save(NOW)
    assert isinstance(failure, Failed)
    assert "not sent to other hosts" in str(failure.error)


def test_a_failed_write_is_logged_once_and_repeated_with_the_latest_values() -> None:
    disk = Disk()
    disk.broken = True
    ledger = WriteAhead(synchronous(disk.commit))
    ledger.keep(record(b"red"))
    assert ledger.save(NOW) == [Log("error", "disk full")]
    assert ledger.save(NOW) == []
    assert ledger.retry_at == NOW.mono + RETRY_SECONDS
    ledger.keep(record(b"blue"))
    disk.broken = False
    assert ledger.save(NOW) == [Log("info", "the state can be written to disk again")]
    assert disk.load() == [("node", "colour", b"blue")]
    assert (ledger.error, ledger.retry_at) == (None, float("inf"))


def test_only_storage_errors_are_handled() -> None:
    def commit(records: object) -> None:
        raise ZeroDivisionError

    ledger = WriteAhead(synchronous(commit))
    ledger.keep(record(b"red"))
    with pytest.raises(ZeroDivisionError):
        ledger.save(NOW)
    assert not isinstance(ledger.error, StorageError)
