"""Comparing what tulle owns with what is there, and when to stop restoring it."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from testlib.problem_codes import provoked_alone
from testlib.stand_ins import async_raising
from tulle.errors import UserError
from tulle.host.netlink import values
from tulle.host.reconcile import reconciler as module
from tulle.host.reconcile.objects import DesiredLink
from tulle.host.reconcile.reconciler import Difference, KernelObjects, Reconciler
from tulle.host.reconcile.repair_limit import LIMIT, PAUSE, PERIOD, RepairLimit
from tulle.problems import Code


def link(name: str = "tulle-vx", mtu: int = 1376, master: int = 3, flags: int = 1) -> values.Link:
    return values.Link(7, name, master=master, flags=flags, mtu=mtu)


@pytest.mark.parametrize(
    ("found", "wrong"),
    [
        (link(), []),
        (None, []),
        (link(flags=0), ["was down"]),
        (link(flags=0x81), ["did not use ARP"]),
        (link(mtu=1000, master=0), ["was not on its bridge", "had another MTU"]),
        (link(name="br7"), ["was renamed to br7"]),
    ],
)
def test_differences_of_a_link_are_detected(found: values.Link | None, wrong: list[str]) -> None:
    wanted = DesiredLink("tulle-vx", 7, 1376, master="tulle")
    assert [text for text, _ in wanted.changes(found, 3)] == wrong


def test_a_contested_object_is_restored_less_often_but_soon_after_the_conflict() -> None:
    repair_limit = RepairLimit()
    now = 0.0
    for _ in range(3 * LIMIT):  # now and then: an accident each time
        now += PERIOD
        assert not repair_limit.restored("route", now)
    contested = []
    for _ in range(3600):
        now += 1
        if repair_limit.may_restore("route", now) and repair_limit.restored("route", now):
            contested.append(now)
    assert {later - earlier for earlier, later in pairwise(contested)} == {PAUSE}
    assert repair_limit.may_restore("another", now)
    assert repair_limit.may_restore("route", now + PAUSE)
    assert not repair_limit.restored("route", now + PERIOD)


@dataclass
class Thing:
    """A part with one thing that somebody keeps removing."""

    refuses: bool = False
    wrong: str = "was removed"
    lasts: bool = False
    """Whether it is still right when the reconciler looks again at once."""
    restored: list[str] = field(default_factory=list)
    expected: bool = False

    async def differences(self, complete: bool) -> Sequence[Difference]:
        return (
            [Difference("route", "the route", self.wrong, self.restore, self.expected)] if self.wrong else []
        )

    async def restore(self) -> None:
        if self.refuses:
            raise UserError("the kernel says no")
        self.restored.append(self.wrong)
        if self.lasts:
            self.wrong = ""


async def test_a_failed_repair_is_a_problem_until_it_succeeds(
    caplog: pytest.LogCaptureFixture,
) -> None:
    thing = Thing(refuses=True)
    reconciler = Reconciler([thing])
    for _ in range(3):
        assert await reconciler.check() == []
    problem = provoked_alone(Code.REPAIR_FAILED, reconciler.problems())
    assert problem == "the route was removed and cannot be restored: the kernel says no"
    assert len(caplog.records) == 1
    thing.wrong = ""
    await reconciler.check()
    assert reconciler.problems() == []


async def test_a_repair_loop_is_given_up_and_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    thing = Thing()
    reconciler = Reconciler([thing])
    reconciler._changed_by["route"] = "systemd-network"
    for _ in range(2 * LIMIT):
        await reconciler.check()
    assert len(thing.restored) == reconciler.repairs["route"] == LIMIT
    problem = provoked_alone(Code.REPAIR_PAUSED, reconciler.problems())
    assert problem.startswith("systemd-network keeps changing the route, which was removed")
    assert module._REMEDIES["systemd-network"] in problem
    assert caplog.text.count("keeps changing") == 1


async def test_an_expected_change_is_restored_each_time_without_alarm(
    caplog: pytest.LogCaptureFixture,
) -> None:
    thing = Thing(expected=True)
    reconciler = Reconciler([thing])
    for _ in range(2 * LIMIT):
        await reconciler.check()
    assert len(thing.restored) == 2 * LIMIT
    assert (reconciler.problems(), reconciler.repairs["route"], caplog.text) == ([], 0, "")


async def test_a_repair_loop_stays_a_problem_if_the_other_process_is_slow(
    caplog: pytest.LogCaptureFixture,
) -> None:
    thing = Thing(lasts=True)
    reconciler = Reconciler([thing])
    for _ in range(2 * LIMIT):
        thing.wrong = "was removed"
        await reconciler.check()
    assert len(thing.restored) == LIMIT
    problem = provoked_alone(Code.REPAIR_PAUSED, reconciler.problems())
    assert "keeps changing the route" in problem
    assert caplog.text.count("keeps changing") == 1
    thing.wrong = ""
    await reconciler.check()
    assert reconciler.problems() == []


class Address:
    """An address that is missing in the kernel."""

    kind = "address"
    restored = 0

    def difference(self, _rtnl: object) -> str:
        return "was removed"

    def restore(self, _rtnl: object) -> None:
        self.restored += 1


async def test_what_was_released_since_the_comparison_is_not_restored() -> None:
    """Somebody else may have it."""
    kept, released = Address(), Address()
    wanted = [kept, released]
    found = await KernelObjects(lambda: wanted).differences(complete=True)
    wanted.remove(released)
    for one in found:
        await one.restore()
    assert (kept.restored, released.restored) == (1, 0)


@pytest.mark.parametrize("method", ["differences", "restore"])
async def test_a_bug_in_one_part_does_not_stop_the_later_parts(method: str) -> None:
    broken, later = Thing(wrong="was changed"), Thing(lasts=True)
    setattr(broken, method, async_raising(ValueError("an unexpected rule")))
    reconciler = Reconciler([broken, later])
    await reconciler.check()
    assert later.restored
    assert "an unexpected rule" in str(reconciler.problems()[0])
