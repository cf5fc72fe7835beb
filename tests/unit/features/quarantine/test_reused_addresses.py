"""A quarantine follows its address through restarts and updates, until the hosts have confirmed."""

from msgspec import structs

from tulle.events import Save
from tulle.features.quarantine.reused_addresses import ReusedAddresses
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName
from tulle.runtimes.docker.plugin.addresses.former_addresses import Holder

WEB = Holder(address=1, network_id="shop", container_id="first", name="web", published=frozenset({"80"}))
NEW_WEB = structs.replace(WEB, container_id="second")
GUEST = Holder(address=1, network_id="shop", container_id="third", name="guest")
CONFIRMED = {PeerName(7): 70}


def after_guest(saved: list[Save]) -> ReusedAddresses:
    """``guest`` has the address of ``web``, and one host has confirmed."""
    reused = ReusedAddresses([], saved.append)
    reused.begin(WEB)
    reused.identify(GUEST)
    reused.confirm(next(iter(reused)), CONFIRMED)
    return reused


def confirmations(reused: ReusedAddresses) -> list[dict[PeerName, int]]:
    return [reuse.confirmed for reuse in reused]


def test_a_successor_is_exempt_even_after_a_failed_start() -> None:
    reused = ReusedAddresses([], [].append)
    reused.begin(WEB)
    reused.begin(WEB)
    reused.identify(structs.replace(NEW_WEB, published=frozenset()))
    assert confirmations(reused) == [{}], "other hosts may still forward port 80"
    reused.identify(NEW_WEB)
    assert not reused


def test_a_restart_neither_ends_nor_widens_a_quarantine() -> None:
    saved: list[Save] = []
    after_guest(saved)
    reused = ReusedAddresses([Record(*structs.astuple(saved[-1]))], saved.append)
    reused.begin(GUEST)
    assert confirmations(reused) == [{}]
    reused.identify(GUEST)
    assert confirmations(reused) == [CONFIRMED]


def test_the_first_holder_is_unrelated_to_the_second() -> None:
    reused = after_guest([])
    (outdated,) = reused
    reused.begin(GUEST)
    reused.identify(NEW_WEB)
    reused.confirm(outdated, {PeerName(8): 80})
    assert confirmations(reused) == [{}]
