"""Records that this host belongs to an encrypted cluster, so that it refuses to start unauthenticated if it
loses its password or its state (``daemon/state/credentials.py``).

There are two records, so that one survives. A file outside the state directory outlasts a lost state. A
record in the state file protects a daemon in a container, which may be recreated without its password and
without that file.
"""

import asyncio

from tulle.core.node.runner import NodeRunner
from tulle.events import Save
from tulle.host.concurrency.checks import Check
from tulle.host.state import safeguards
from tulle.membership.channel import MembersChannel
from tulle.node.node_events import NewPassword
from tulle.problems import Code, Problem

IN_STATE = Save("daemon", "encrypted", b"1")
RETRY = 30.0
"""Seconds until a file that could not be written is tried again."""


class EncryptionRecord:
    """Writes both records, and lists the digests of replaced passwords in the file, so that this host never
    uses them again.
    """

    def __init__(self, runner: NodeRunner, members: MembersChannel, state_dir: str) -> None:
        self._runner, self._members, self._state_dir = runner, members, state_dir
        self._check = Check("the record of encryption", self._write)
        self._used_passwords: set[bytes] = set()  # in this run, including the current password
        self.problem: Problem | None = None

    async def start(self) -> None:
        """Write the records, and keep them current."""
        self._runner.node.keep(IN_STATE)
        self._runner.pump()
        await self._write()
        self._runner.subscribe(NewPassword, self._check.request)
        self._runner.spawn(self._check.run())

    async def _write(self) -> float | None:
        """Write the file outside the state directory. Returns the seconds until a retry; None when done."""
        # ``given`` is the password at launch; ``changed_password`` is None until a rotation replaces it.
        current = self._members.gatekeeper.changed_password
        self._used_passwords.update(filter(None, (self._members.gatekeeper.given, current)))
        try:
            await asyncio.to_thread(self._update, current)
        except OSError as error:
            path = safeguards.path_of(self._state_dir, safeguards.ENCRYPTED)
            self.problem = Problem(
                Code.SAFEGUARD_UNWRITABLE,
                f"{path} cannot be written ({error.strerror}), so this host could start unauthenticated after"
                " a loss of its state",
                f"make {path.parent} writable",
            )
            return RETRY
        self.problem = None
        return None

    def _update(self, current: bytes | None) -> None:
        """Write the file. ``current``: the password after a rotation; all earlier passwords are replaced."""
        replaced = safeguards.replaced_passwords(self._state_dir)
        if current is not None:
            replaced.update(map(safeguards.digest, self._used_passwords))
            replaced.discard(safeguards.digest(current))
        safeguards.record_encryption(self._state_dir, replaced)
