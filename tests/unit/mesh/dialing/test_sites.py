"""Which private addresses of hosts behind NAT are dialled."""

import pytest

from mesh.dialing.dials import failed_dials
from mesh.stage import Stage
from tulle.mesh.mesh_events import HostAddresses
from tulle.mesh.peername import PeerName

ME, WORKER, NEIGHBOUR = map(PeerName, (1, 2, 3))
PRIVATE, ROUTER = ("192.168.1.20", 6783), ("198.51.100.1", 6783)


def host(ip: str, seen_at: str = "") -> HostAddresses:
    return HostAddresses(((ip, 6783),), f"{ip.rpartition('.')[0]}.0/24", guessed=((seen_at or ip, 6783),))


AT_HOME, SERVER = host(PRIVATE[0], ROUTER[0]), host("172.31.0.2", "203.0.113.1")


@pytest.mark.parametrize(
    ("own", "worker", "is_dialled"),
    [
        pytest.param(host("203.0.113.1"), AT_HOME, False, id="public server"),
        pytest.param(SERVER, AT_HOME, False, id="1:1 NAT"),
        pytest.param(host("192.168.2.5", ROUTER[0]), AT_HOME, True, id="same router"),
        pytest.param(host("192.168.1.5", "203.0.113.1"), AT_HOME, True, id="same subnet"),
        pytest.param(SERVER, host(PRIVATE[0]), True, id="no NAT"),
        pytest.param(SERVER, host(PRIVATE[0], "192.168.1.19"), True, id="former address"),
    ],
)
def test_the_search_for_a_lost_host(own: HostAddresses, worker: HostAddresses, is_dialled: bool) -> None:
    stage = Stage(address_book={ME: own, WORKER: worker})
    stage.mesh.connect([], False, stage.now)
    dialled = failed_dials(stage, 100)
    assert worker.guessed[0] in dialled
    assert (PRIVATE in dialled) == is_dialled


def test_a_subnet_that_was_reached_without_nat_is_searched() -> None:
    neighbour = host("192.168.1.21", "198.51.100.2")
    book = {ME: SERVER, WORKER: AT_HOME, NEIGHBOUR: neighbour}
    stage = Stage(address_book=book, known_peers={NEIGHBOUR: neighbour.announced[0]})
    stage.mesh.connect([], False, stage.now)
    assert PRIVATE in failed_dials(stage, 100)


def test_a_configured_address_gets_one_attempt_unless_it_has_worked() -> None:
    stage = Stage(address_book={ME: SERVER, WORKER: AT_HOME})
    stage.mesh.connect([PRIVATE[0]], False, stage.now)
    assert failed_dials(stage, 100).count(PRIVATE) == 1
    stage.mesh.connect([PRIVATE[0]], False, stage.now)
    stage.pass_time(1)
    stage.mesh.closed(stage.dialled(PRIVATE), "reset", stage.now)
    assert failed_dials(stage, 100).count(PRIVATE) > 2


def test_an_alternative_address_accepts_an_unknown_peer() -> None:
    stage = Stage()
    stage.mesh.connector.set_alternatives({ROUTER}, stage.now)
    stage.pass_time(1)
    stage.receive_hello(stage.dialled(ROUTER), WORKER)
    assert WORKER in stage.mesh.neighbours
    assert not any(view.configured for view in stage.mesh.target_views())
