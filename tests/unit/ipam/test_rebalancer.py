"""Hosts that joined together have uneven shares. Evening them out must not keep an idle cluster busy."""

from ipaddress import IPv4Network
from random import Random

from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.allocations import Allocations
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.prefetch import Prefetch
from tulle.ipam.rebalancer import Rebalancer
from tulle.ipam.ring import Entry, Ring
from tulle.ipam.space_requests import SpaceRequests
from tulle.mesh.peername import PeerName

RESERVE = IPv4Network("0.0.0.0/17")
SIZE, HOUR = RESERVE.num_addresses, 3600


def uneven_ring(hosts: int, fraction: float) -> Ring:
    """Each host has this fraction of a fair share, and the last host has the rest."""
    arc = int(fraction * SIZE / hosts)
    entries = (Entry(index * arc, PeerName(index + 1), 0, SIZE) for index in range(hosts))
    return Ring(0, SIZE, tuple(entries)).clamped()


def seconds_until_request(ring: Ring, host: int) -> float:
    me, rng, asked_at = PeerName(host), Random(host), list[float]()
    owned = OwnedRanges(me, RESERVE, Allocations(), Journal())
    owned.adopt(ring, save=False)
    requests = SpaceRequests(Directory(me), rng, lambda _peer, _wanted, now: asked_at.append(now.mono))
    requests.peers.reachable = ring.owners - {me}
    rebalancer = Rebalancer(owned, requests, Prefetch(owned, requests, ring.range, rng, is_reserve=True), rng)
    rebalancer.update(Instant(0, 0))
    for _ in ("check", "request"):
        rebalancer.tick(Instant(rebalancer.due, 0))
    return asked_at[0]


def test_the_idle_cost_does_not_grow_with_the_cluster() -> None:
    def bytes_per_second(hosts: int) -> float:
        """Each host gets the whole ring after each transfer."""
        ring = uneven_ring(hosts, 0.2)
        times = [seconds_until_request(ring, host) for host in range(1, hosts)]
        assert max(times) < 24 * HOUR
        return len(times) * len(weave.encode_state(weave.State(ring=ring), PeerName(1), 0)) / max(times)

    assert max(bytes_per_second(40), bytes_per_second(100)) <= bytes_per_second(16)


def test_a_host_with_hardly_any_addresses_asks_within_minutes_in_a_large_cluster() -> None:
    assert seconds_until_request(uneven_ring(100, 0.05), 1) < 180
