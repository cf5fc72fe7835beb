"""The player, which judges and follows refusals, and gives a second copy its time to hear of the owner."""

import asyncio
import re
import shlex
from collections.abc import Callable, Iterable
from typing import NamedTuple

from lab import CommandFailed
from stress.operations.history import CONCURRENTLY, Finding
from stress.operations.hurried import checks
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.model import CUT_OFF, HurriedModel
from stress.operations.hurried.workloads import services_of
from stress.operations.model import Checks
from stress.operations.player import Player
from stress.operations.stale_clients import StaleClients

_MAX_REFUSALS = 4
"""For one command. While other hosts start the same project, each can take a service after a refusal."""
_SPREADS = re.compile(r" (heal|returns|join|remove|daemon start|reboot|engine)\b| & ")
"""After these steps, hosts may have news for each other that the model has not seen."""
_REFUSAL = re.compile(
    r"(?:the service (\S+) of \S+ has (?:its data|only an outdated copy)|port \S+ of all hosts)"
    r"([^`]*)(?:`([^`]+)`)?"
)


class _Refusal(NamedTuple):
    """``service`` is empty if it is about the port. ``advice`` is its first command."""

    service: str
    facts: str
    advice: list[str]

    @classmethod
    def find(cls, error: str) -> _Refusal | None:
        found = _REFUSAL.search(error)
        return cls(found[1] or "", found[2], shlex.split(found[3] or "")) if found else None


class HurriedPlayer(Player):
    cluster: HurriedCluster
    model: HurriedModel
    _step = ""

    def play(self, steps: Iterable[str]) -> None:
        self._stale_clients = StaleClients(self.model, is_strict=True)
        self._play_and_repair(steps)

    def _prepare(self, step: str) -> tuple[set[str], bool]:
        self._step = step
        impaired, is_fault = super()._prepare(step)
        return impaired, is_fault or bool(_SPREADS.search(step))

    def _error_of(self, command: str) -> str:
        if not self.model.applies(command):
            return ""
        error = self._attempt(command)
        if not error and command.split()[1] == "one-off":
            self._report(Finding("split", f"{command} runs on a host that does not have the data"))
        for _ in range(_MAX_REFUSALS):
            if (refusal := _Refusal.find(error)) is None:
                break
            print(f"    {command}: {error}", flush=True)
            self._judge(command, refusal)
            error = self._follow(command, refusal)
        return error

    def _attempt(self, command: str) -> str:
        if not (error := super()._error_of(command)):
            self.model.note_success(command)
        self.model.refresh()
        return error

    def _judge(self, command: str, refusal: _Refusal) -> None:
        host, _, project, *_ = command.split()
        if not refusal.service:
            if not self.model.port.may_refuse(project, host):
                self._report(Finding("refusal", f"{command} is refused for the project's own port"))
            return
        data = self.model.data_of(project, refusal.service)
        if data and not data.owner and CONCURRENTLY in self._step:
            return  # the winner may not have started yet
        if data is None or not data.may_refuse(host):
            self._report(
                Finding("refusal", f"{command}: nothing should stop {refusal.service}:{refusal.facts}")
            )
        elif missing := data.hosts_in_refusal(host) - set(re.findall(r"\bh\d\b", refusal.facts)):
            self._report(Finding("refusal", f"{command} does not name {sorted(missing)}:{refusal.facts}"))

    def _follow(self, command: str, refusal: _Refusal) -> str:
        """Run a refusal's first command. Returns its error if a concurrent start on another host may have
        caused another refusal, which no daemon can foresee. That refusal is followed in turn."""
        if not refusal.advice:
            self._report(Finding("advice", f"the refusal of {command} has no command:{refusal.facts}"))
            return ""
        host, _, project, version, *_ = command.split()
        before, error = self._stored(host, project), ""
        try:
            self.cluster.run_in_project(host, project, *refusal.advice)
        except CommandFailed as failure:
            error = " ".join(failure.stderr.split()) or f"exit status {failure.returncode}"
        self.model.refresh()
        advice, again = f"after {command}, `{shlex.join(refusal.advice)}`", _Refusal.find(error)
        if lost := before - self._stored(host, project):
            self._report(Finding("advice", f"{advice} deletes {sorted(lost)}"))
        if again and CONCURRENTLY in self._step:
            return error
        if error:
            self._report(Finding("advice", f"{advice} fails: {error}"))
        elif " project up" in advice and (down := self._owned_but_down(host, project, version)):
            self._report(Finding("advice", f"{advice} does not start {down}, whose data is here"))
        return ""

    def _stored(self, host: str, project: str) -> set[str]:
        """The stores of which a host has a copy."""
        stores = (data for data in self.model.data if data.project == project)
        return {str(data) for data in stores if data.has_copy_on(host)}

    def _owned_but_down(self, host: str, project: str, version: str) -> list[str]:
        return [
            service
            for service in services_of(version)
            if (data := self.model.data_of(project, service))
            and data.owner == host
            and not data.may_refuse(host)
            if all(container.host != host for container in self.model.running(project, service))
        ]

    async def _converge(self, list_checks: Callable[[], Checks], seconds: float) -> None:
        model = self.model
        model.refresh()
        model.note_change()
        if _SPREADS.search(self._step) or any(data.has_changed for data in model.data):
            self.cluster.wait_connected()
            model.note_change()
            await asyncio.sleep(CUT_OFF)
            model.refresh()
        model.note_contacts()
        await super()._converge(list_checks, seconds)

    def _checks(self) -> Checks:
        return checks.checks(self.model)

    def _end_step(self) -> None:
        self._check_stale_clients()
        self.model.note_contacts()
        self.model.note_agreement()
        asyncio.run(self._stale_clients.resolve_new_names())
