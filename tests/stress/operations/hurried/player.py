"""The player, which judges refusals, and gives a second copy its time to hear of the owner."""

import asyncio
import re
import shlex
from collections.abc import Callable, Iterable

from stress.operations.history import CONCURRENTLY, Finding
from stress.operations.hurried import checks
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.workloads import PROJECTS
from stress.operations.model import Checks
from stress.operations.player import Player

GRACE = 5.0
"""Seconds after hosts have reconnected for which a copy that could not know of the claim may serve."""
_SPREADS = re.compile(
    r" (heal|returns|join|remove|claim|on-bridge|restore|daemon start|reboot|engine|down -v)\b| & "
)
"""After these steps, hosts may have news for each other."""
_REFUSED_DATA = re.compile(
    r"the service (\S+) of \S+ has (?:its data on|only an outdated copy)[^`]*`([^`]+)`"
)
"""The service, and the first command."""
_REFUSED_PORT = re.compile(r"port 8001\S* .*project")


class HurriedPlayer(Player):
    cluster: HurriedCluster
    model: HurriedModel
    _step = ""

    def play(self, steps: Iterable[str]) -> None:
        self._play_and_repair(steps)

    def _prepare(self, step: str) -> tuple[set[str], bool]:
        self._step = step
        impaired, is_fault = super()._prepare(step)
        return impaired, is_fault or bool(_SPREADS.search(step))

    def _error_of(self, command: str) -> str:
        host, verb, *words = command.split()
        if not self.cluster.applies(command):
            return ""
        if verb == "claim":  # a user who moves a database knows where it is
            database = self.model.databases[words[0]]
            if not database.owner or database.is_unclaimed or host not in database.informed:
                return ""
        if verb in ("on-bridge", "restore") and not self.model.is_new(words[0]):
            return ""
        if not (error := super()._error_of(command)):
            self.model.note_success(command)
        elif verb == "compose" and (refusal := _REFUSED_DATA.search(error)):
            self._follow(command, shlex.split(refusal[2]))
        return error

    def _follow(self, command: str, advice: list[str]) -> None:
        """Run the first command of a refusal. Only a start on another host may make it fail."""
        host, _, project, version, *_ = command.split()
        if advice[0] == "tulle":
            self.cluster.engines[host].host.try_tulle(*advice[1:])
            return
        error = super()._error_of(
            f"{host} compose {project} {version} {' '.join(advice[advice.index('up') :])}"
        )
        if error and not (_SPREADS.search(self._step) or self.cluster.has_fault):
            raise Finding("advice", f"after {command}, `{shlex.join(advice)}` fails: {error}")

    def _is_expected(self, command: str, error: str) -> bool:
        host, verb, *words = command.split()
        if verb == "compose" and (refusal := _REFUSED_DATA.search(error)):
            is_concurrent = CONCURRENTLY in self._step
            has_no_owner = not self.model.databases[words[0]].owner or refusal[1] not in ("db", "backup")
            return self.model.may_refuse_service(words[0], refusal[1], host) or (
                is_concurrent and has_no_owner
            )
        if verb == "compose" and _REFUSED_PORT.search(error):
            return self.model.port_owner != words[0] or self.model.has_returned(host)
        return super()._is_expected(command, error)

    async def _converge(self, list_checks: Callable[[], Checks], seconds: float) -> None:
        model = self.model
        model.refresh()
        has_rivals = all(model.running(project, "web") for project in PROJECTS) or any(
            db.host != database.owner
            for project, database in model.databases.items()
            for db in model.running(project, "db")
        )
        if _SPREADS.search(self._step):
            self.cluster.wait_connected()
            await asyncio.sleep(GRACE if has_rivals or re.search(" down -v| restore ", self._step) else 1)
        model.note_contacts()
        await super()._converge(list_checks, seconds)

    def _checks(self) -> Checks:
        return checks.checks(self.model)

    def _end_step(self) -> None:
        self.model.note_contacts()
