"""The search keeps the promised times even if only one dial in the cluster can succeed."""

from random import Random

import pytest

from tulle.mesh.dialing.search import Search
from tulle.mesh.dialing.sites import nat_blocks_any
from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.links.table import LinkTable
from tulle.mesh.load import MAX_SECONDS, Load
from tulle.mesh.mesh_events import HostAddresses
from tulle.mesh.peername import PeerName
from tulle.sim.promises import FAILOVER, REDISCOVERY, REPAIR


def dials(hosts: int, lost: int, seconds: float, behind_nat: bool = False) -> list[tuple[float, PeerName]]:
    """When each host is dialled, if the ``lost`` hosts never reply from second 0 on."""
    rng, names = Random(0), [PeerName(number) for number in range(1, hosts)]
    search = Search(LinkTable(), Load(), rng)
    search.is_behind_nat = behind_nat
    search.update(set(), set(names), False, 0)
    search.update(set(names[:lost]), set(names[lost:]), False, 0)
    targets = [DialTarget((f"192.0.2.{name}", 6783), 0, name) for name in names[:lost]]
    now, dialled = 0.0, []
    while (now := max(search.next_deadline(targets, now), now + 0.01)) < seconds:
        for target in search.choose(targets, set(), lambda _: True, now):
            target.dial(now)
            target.failed("no answer", rng, now + 5)
            dialled.append((now, target.peer))
    return dialled


def test_a_host_behind_nat_does_not_wait_to_be_dialled() -> None:
    assert dials(100, 1, REPAIR - FAILOVER, behind_nat=True)
    assert not dials(100, 1, REPAIR - FAILOVER)


def test_nat_blocks_neither_the_own_site_nor_a_forwarded_port() -> None:
    router = (("203.0.113.1", 6783),)
    inside, outside = HostAddresses(guessed=router), HostAddresses()
    assert nat_blocks_any(inside, [inside, outside])
    assert not nat_blocks_any(inside, [inside])
    assert not nat_blocks_any(HostAddresses(dialled=router, guessed=router), [outside])
    assert not nat_blocks_any(outside, [inside])


@pytest.mark.parametrize("lost", [3, 40, 99])
def test_each_lost_host_is_dialled_in_every_minute(lost: int) -> None:
    last_minute = {host for at, host in dials(100, lost, 400 + REDISCOVERY) if at > 400}
    assert len(last_minute) == lost


def test_an_overloaded_host_waits_for_news_of_a_joining_hosts_links() -> None:
    load, joining = Load(), PeerName(100)
    load.extra_timeout = MAX_SECONDS
    search = Search(LinkTable(), load, Random(0))
    search.update({joining}, set(map(PeerName, range(1, 20))), False, 0)
    target = DialTarget(("192.0.2.100", 6783), 0, joining)
    assert load.extra_exchange_timeout < search.next_deadline([target], 0) < REDISCOVERY
