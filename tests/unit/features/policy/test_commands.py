"""``policy add`` and ``policy reset``, from the request to the disk."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from testlib.stand_ins import UNUSED, async_returning, returning
from tulle.errors import UserError
from tulle.features.policy.feature import Policy
from tulle.features.policy.outside_copy import OutsideCopy
from tulle.features.policy.schema import RulesBody
from tulle.features.policy.store import PolicyStore

DB = "d" * 64


@pytest.fixture
async def policy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Policy]:
    """The feature on a host with one Docker container."""
    core = MagicMock(options=Mock(state_dir=str(tmp_path / "state")))
    core.runner.saved, core.rpc.call_others = async_returning(None), async_returning({})
    feature = Policy(core, None, UNUSED)
    monkeypatch.setattr(feature._commands, "_find", async_returning([(Mock(container=DB), Mock())]))
    copying = asyncio.create_task(feature._copy.check.run(immediately=False))
    await asyncio.sleep(0)
    yield feature
    copying.cancel()


@pytest.mark.gate
async def test_a_response_means_that_the_copy_is_written(policy: Policy, tmp_path: Path) -> None:
    def restored() -> str | None:
        stored = PolicyStore([], returning(None))
        OutsideCopy(stored, str(tmp_path / "state"))
        return stored.get(DB).command

    await policy._commands.change(RulesBody("db", add=["web"]))
    assert restored() == "web"
    await policy._commands.change(RulesBody("db", reset=True))
    assert restored() is None


@pytest.mark.parametrize("rule", ["", " ", ","])
async def test_an_empty_variable_removes_no_rules(policy: Policy, rule: str) -> None:
    await policy._commands.change(RulesBody("db", add=["web"]))
    with pytest.raises(UserError, match="empty"):
        await policy._commands.change(RulesBody("db", add=[rule]))
    assert policy.rules.stored.get(DB).command == "web"
    await policy._commands.change(RulesBody("db", add=["Nobody"]))
    assert policy.rules.stored.get(DB).command == "nobody"


@pytest.mark.parametrize("rule", ["nobody", ""])
async def test_removing_no_rule_advises_the_current_command(policy: Policy, rule: str) -> None:
    with pytest.raises(UserError, match="`tulle policy reset db`"):
        await policy._commands.change(RulesBody("db", remove=[rule]))
