"""Whom ``cluster encrypt`` makes a member, and between whom it requires an open UDP port."""

import pytest

from tulle.errors import UserError
from tulle.features.membership.lock_channel import Ready
from tulle.features.membership.lock_plan import LockPlan, Survey, plan_lock
from tulle.features.membership.schema import LockTerms
from tulle.mesh.peername import PeerName, format_name
from tulle.node.host_states import HostState
from tulle.node.hosts import Host, Role

H1, H2, H3 = map(PeerName, (1, 2, 3))


def host_of(peer: PeerName) -> Host:
    return Host(peer, f"h{peer}", Role.PERMANENT, HostState.UP, True, "", None, None, False)


def on_first_host(
    responses: dict[PeerName, Ready | str], reachable: set[PeerName], *without: str
) -> LockPlan:
    """A text in ``responses`` is the reason of a failure. h3's key is stored."""
    ready = {peer: response for peer, response in responses.items() if isinstance(response, Ready)}
    failed = {peer: response for peer, response in responses.items() if isinstance(response, str)}
    return plan_lock(Survey(H1, ready, failed, {H3: b"3"}, reachable), without, host_of)


@pytest.mark.parametrize(("without", "blocked"), [("h3", []), ("h2", ["h1 and h3"])])
def test_only_members_need_an_open_port(without: str, blocked: list[str]) -> None:
    responses = {H1: Ready(b"1", ["h3"]), H2: Ready(b"2", []), H3: Ready(b"3", ["h1"])}
    assert on_first_host({**responses}, {H1, H2, H3}, without).report.blocked == blocked


@pytest.mark.parametrize(
    ("response", "has_route_afterwards", "expected"),
    [
        (Ready(b"3", []), True, "ready"),
        (Ready(b"3", []), False, "ready"),
        ("it has no room", True, "outside"),
        ("it has just stopped", False, "off"),
        (None, True, "off"),
        (None, False, "off"),
    ],
)
def test_a_known_host_is_in_exactly_one_list(
    response: Ready | str | None, has_route_afterwards: bool, expected: str
) -> None:
    responses = {H1: Ready(b"1", [])} | ({} if response is None else {H3: response})
    plan = on_first_host(responses, {H1, H3} if has_route_afterwards else {H1})
    lists = ["off" if host.off else "ready" for host in plan.report.members[1:]]
    assert lists + ["outside"] * len(plan.report.outside) == [expected]
    assert (H3 in plan.present, H3 in plan.excluded) == (expected == "ready", expected == "outside")


def test_only_force_leaves_a_host_outside() -> None:
    plan = on_first_host({H1: Ready(b"1", []), H2: "it has no room"}, {H1, H2})
    with pytest.raises(UserError, match="left outside: h2: it has no room"):
        plan.check(LockTerms(), 6783)
    plan.check(LockTerms(force=True), 6783)


def test_force_admits_no_host_that_the_user_has_not_seen() -> None:
    plan = on_first_host({H1: Ready(b"1", []), H2: Ready(b"2", [])}, {H1, H2})
    with pytest.raises(UserError, match=f"{format_name(H2)} has joined meanwhile"):
        plan.check(LockTerms(force=True, expected=[format_name(H1), format_name(H3)]), 6783)
    plan.check(LockTerms(expected=[format_name(peer) for peer in (H1, H2, H3)]), 6783)
