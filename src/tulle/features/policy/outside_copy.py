"""Keeps a copy of the rules of ``policy add`` outside the state directory.

Without the copy, a container would accept all connections when it restarts after the state file is lost, or
when it is connected again after ``cluster leave``.

Only the rules that a user has set with ``tulle policy`` (``StoredPolicy.command``) need the copy, because the
engine keeps the labels. A container without an engine is left out too, because its rules end with its
interface.
"""

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path

import msgspec

from tulle.features.policy.store import NOTHING, PolicyStore, StoredPolicy
from tulle.host.concurrency.checks import Check
from tulle.host.state import safeguards
from tulle.networks.container_reference import is_engine_id
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

RETRY = 30.0
"""Seconds until a copy that could not be written is tried again."""


class OutsideCopy:
    """Restores missing rules from the copy at the start, and rewrites the copy after each policy command."""

    def __init__(self, stored: PolicyStore, state_dir: str) -> None:
        """Gives ``stored`` the rules that only the copy has."""
        self._stored = stored
        self._path = safeguards.path_of(state_dir, safeguards.POLICIES)
        self.check = Check("the copy of the allow rules", self._write)
        self.problem: Problem | None = None
        for ident, policy in _read(self._path).items():
            if stored.get(ident).command is None:
                log.warning("the allow rules of %s are restored from %s", ident[:12], self._path)
                stored.put(ident, policy)
        stored.command_listeners.append(self.check.request)

    async def _write(self) -> float | None:
        """Write the copy. Returns the seconds until ``check`` tries again; None if it has succeeded."""
        commands = _to_copy(self._stored.all())
        content = msgspec.json.encode(commands, order="sorted") if commands else b""
        try:
            await asyncio.to_thread(safeguards.write, self._path, content)
        except OSError as error:
            self.problem = Problem(
                Code.SAFEGUARD_UNWRITABLE,
                f"{self._path} cannot be written ({error.strerror}), so the rules of `tulle policy add` would"
                " be lost with the state",
                f"make {self._path.parent} writable, or use the label tulle.allow",
            )
            return RETRY
        self.problem = None
        return None


def uncopied(policies: Mapping[str, StoredPolicy], state_dir: str) -> dict[str, StoredPolicy]:
    """The rules that the copy should have, but lacks. ``cluster leave`` warns that it loses them."""
    copied = _read(safeguards.path_of(state_dir, safeguards.POLICIES))
    return {
        ident: policy
        for ident, policy in _to_copy(policies).items()
        if copied.get(ident, NOTHING).command != policy.command
    }


def _to_copy(policies: Mapping[str, StoredPolicy]) -> dict[str, StoredPolicy]:
    return {
        ident: policy
        for ident, policy in policies.items()
        if policy.command is not None and is_engine_id(ident)
    }


def _read(path: Path) -> Mapping[str, StoredPolicy]:
    try:
        return msgspec.json.decode(safeguards.read(path) or b"{}", type=dict[str, StoredPolicy])
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.error("%s cannot be read, so only the state file's allow rules apply: %s", path, error)
        return {}
