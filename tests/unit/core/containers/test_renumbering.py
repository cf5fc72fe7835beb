"""A container that cannot get its network's new MAC address is cut off, so ``status`` says that."""

import errno
from unittest.mock import AsyncMock, Mock

from core.fakes import FakeVeths
from tulle.core.containers.renumbering import renumber
from tulle.host.concurrency import failures


async def test_a_refused_change_is_a_problem_until_it_succeeds() -> None:
    failures.clear()
    containers = Mock(veths=FakeVeths())
    endpoint = containers.veths.add("netns:web", "10.32.0.1/12")
    containers.veths.change_mac = AsyncMock(side_effect=[OSError(errno.EPERM, "refused"), None])
    await renumber(containers, [endpoint])
    (problem,) = failures.problems()
    assert "has no connection" in problem.facts
    await renumber(containers, [endpoint])
    assert not failures.problems()
