"""New key exchanges on sleeve paths and connections: nothing is lost, and old keys become useless."""

from random import Random
from types import SimpleNamespace

import pytest
from host.sleeve.sleeve_wire import PATH, THERE, Clock, Wire

from tulle.datapath.sleeve.commands import SendMessage
from tulle.datapath.sleeve.key_derivation import native_path
from tulle.errors import BadMessage
from tulle.host.sleeve.batch import Run
from tulle.host.sleeve.buffers import SealBuffers
from tulle.host.sleeve.ciphers import GRACE
from tulle.host.sleeve.native import Native
from tulle.mesh.links import key_renewal
from tulle.mesh.links.key_renewal import MAX_KEY_AGE, KeyRenewal, renewal_time
from tulle.mesh.peername import PeerName
from tulle.sim.settings import Settings
from tulle.sim.world import World

pytestmark = pytest.mark.gate


class PathEnd:
    def __init__(self, is_initiator: bool, clock: Clock) -> None:
        self.socket, self.reports = Wire(), []
        self.report = self.reports.append
        keys = native_path(PeerName(1), b"secret", is_initiator, encrypted=True)
        self.path = Native(PATH, keys, self, SealBuffers(), clock)

    def probe(self) -> bytes:
        self.path.message(SendMessage(PATH, THERE, b"probe"))
        return self.socket.datagrams.pop()

    def decrypts(self, datagram: bytes) -> bool:
        self.reports.clear()
        self.path.count()
        self.path.take(Run.alone(memoryview(datagram)), THERE)
        return [report.message for report in self.reports] == [b"probe"]


@pytest.mark.parametrize("loss", [0, 0.5])
def test_a_path_decrypts_all_that_arrives_and_a_copy_of_its_keys_expires(loss: float) -> None:
    clock, rng = Clock(), Random(1)
    one, other = PathEnd(True, clock), PathEnd(False, clock)
    directions = [(one, other, PathEnd(False, clock)), (other, one, PathEnd(True, clock))]
    readable_until = 0.0
    while clock.now < 4 * MAX_KEY_AGE:
        clock.now += 300
        for sender, receiver, copy in directions:
            datagram = sender.probe()
            assert rng.random() < loss or receiver.decrypts(datagram)
            if copy.decrypts(datagram):
                readable_until = clock.now
    assert MAX_KEY_AGE / 2 < readable_until < 86_400


def test_late_datagrams_with_the_old_secret_are_accepted_for_a_while() -> None:
    clock = Clock()
    one, other = PathEnd(True, clock), PathEnd(False, clock)
    clock.now += MAX_KEY_AGE
    request, late, too_late = one.probe(), one.probe(), one.probe()
    assert other.decrypts(request)
    assert one.decrypts(other.probe())
    assert other.decrypts(one.probe())
    assert other.decrypts(late)
    assert not other.decrypts(request)
    clock.now += GRACE + 1
    assert not other.decrypts(too_late)
    assert other.decrypts(one.probe())


def test_a_connection_stays_open_while_both_of_its_keys_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_renewal, "MAX_KEY_AGE", 30.0)
    world = World(Settings(hosts=2, password=b"secret"), "key renewal")
    for number in world.machines:
        world.start(number)
    world.clock.run_until(world.clock.mono + 15)
    tables = [machine.daemon.node.mesh._links for machine in world.machines.values()]
    links = [link for table in tables for link in table.up.values()]
    keys = set()
    for _ in range(3):
        keys |= {link.session.renewable_keys._sealer._key for link in links}
        world.clock.run_until(world.clock.mono + 100)
    assert len(keys) == 5, "one key from the handshake, then a new key for each end and round"
    assert links == [link for table in tables for link in table.up.values()]


def test_renewals_are_scattered_over_hours() -> None:
    rng = Random(1)
    assert {renewal_time(0, rng.getrandbits(64)) // 3600 for _ in range(100)} == {8, 9, 10, 11}


def test_invalid_messages_change_no_key() -> None:
    secrets = []
    keys = SimpleNamespace(accept_secret=secrets.append, send_with_secret=secrets.append)
    renewal = KeyRenewal(keys, Random(1), due=0)
    (request,) = renewal.messages(0)
    for ignored in (b"", request[:-1], b"\x09" + request[1:], b"\x02" + bytes(8) + request[9:]):
        renewal.receive(ignored, 0)
    with pytest.raises(BadMessage):
        renewal.receive(request[:9] + bytes(32), 0)
    assert secrets == renewal.messages(1) == []
