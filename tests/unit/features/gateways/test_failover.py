"""Which host of a gateway is active, with a virtual clock."""

from tulle.features.gateways.failover import FAILBACK_DELAY, RESUME_DELAY, Failover, Health
from tulle.mesh.peername import PeerName
from tulle.resources.channel import Gateway

FIRST, SECOND, THIRD = HOSTS = PeerName(1), PeerName(2), PeerName(3)
GATEWAY = Gateway("192.168.8.0/24", HOSTS)
WORKS, DRAINED, SILENT, CHECK_FAILS, UNREACHABLE = Health


def active(failover: Failover, now: float, *health: Health, gateway: Gateway = GATEWAY) -> PeerName | None:
    return failover.choose(gateway, dict(zip(HOSTS, health, strict=False)), now)


def test_failover_is_immediate_and_failback_waits() -> None:
    failover = Failover()
    assert active(failover, 0, WORKS, WORKS) == FIRST
    assert active(failover, 1, UNREACHABLE, WORKS) == SECOND
    assert active(failover, 2, WORKS, WORKS) == SECOND
    assert active(failover, 20, UNREACHABLE, WORKS) == SECOND
    assert active(failover, 21, WORKS, WORKS) == SECOND
    assert active(failover, 20.9 + FAILBACK_DELAY, WORKS, WORKS) == SECOND
    assert active(failover, 21 + FAILBACK_DELAY, WORKS, WORKS) == FIRST


def test_a_host_that_has_just_returned_is_the_last_resort() -> None:
    failover = Failover()
    active(failover, 0, WORKS, WORKS, WORKS)
    active(failover, 1, UNREACHABLE, WORKS, WORKS)
    assert active(failover, 2, WORKS, UNREACHABLE, WORKS) == THIRD
    assert active(failover, 3, WORKS, UNREACHABLE, UNREACHABLE) == FIRST
    assert active(failover, 4, WORKS, WORKS, WORKS) == FIRST


def test_a_host_that_is_met_for_the_first_time_does_not_wait() -> None:
    failover = Failover()
    assert active(failover, 0, UNREACHABLE, UNREACHABLE) is None
    assert active(failover, 1, UNREACHABLE, WORKS) == SECOND
    assert active(failover, 2, WORKS, WORKS) == FIRST


def test_nothing_changes_while_all_hosts_are_unreachable() -> None:
    failover = Failover()
    assert active(failover, 0, CHECK_FAILS, WORKS) == SECOND
    assert active(failover, 1, UNREACHABLE, UNREACHABLE) == SECOND
    assert active(failover, 2, WORKS, WORKS) == SECOND


def test_a_host_whose_check_fails_is_never_used() -> None:
    failover = Failover()
    assert active(failover, 0, WORKS, WORKS) == FIRST
    assert active(failover, 1, CHECK_FAILS, SILENT) == SECOND
    assert active(failover, 2, CHECK_FAILS, UNREACHABLE) is None
    assert active(failover, 3, UNREACHABLE, UNREACHABLE) is None
    assert active(failover, 4, WORKS, CHECK_FAILS) == FIRST


def test_a_drained_host_is_better_than_a_broken_one() -> None:
    failover = Failover()
    assert active(failover, 0, DRAINED, WORKS) == SECOND
    assert active(failover, 1, DRAINED, CHECK_FAILS) == FIRST
    assert active(failover, 2, DRAINED, WORKS) == SECOND
    assert active(failover, 3, WORKS, WORKS) == FIRST


def test_a_new_daemon_keeps_the_choice_until_a_user_changes_the_gateway() -> None:
    failover = Failover()
    failover.resume(GATEWAY, SECOND, 0)
    assert active(failover, 1, WORKS, WORKS) == SECOND
    assert active(failover, 1, WORKS, WORKS, gateway=Gateway(GATEWAY.prefix, HOSTS[:2])) == FIRST
    assert active(failover, RESUME_DELAY, WORKS, WORKS) == FIRST
