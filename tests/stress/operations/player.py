"""Plays the steps of a history, and checks everything after each."""

import asyncio
import itertools
import re
import subprocess
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from lab import CommandFailed
from lab.wait import SLOWNESS
from stress.operations import host_checks, name_checks, traffic_checks
from stress.operations.history import CONCURRENTLY, THEN, Finding
from stress.operations.leaks import Leaks
from stress.operations.model import Checks, Model
from stress.operations.open_connections import OpenConnections
from stress.operations.stale_clients import StaleClients
from stress.operations.workloads import FIXED_PREFIX, HOSTS, SHARED_NETWORK

_PATIENCE, _PATIENCE_AFTER_FAULT = 20 * SLOWNESS, 60 * SLOWNESS
_SHORT_PATIENCE = 10
"""For histories that continue after a finding, which expect many."""
_MAX_CONCURRENT_CHECKS, _MAX_LISTED = 100, 8

_FAULT = re.compile(r"(h\d) (daemon|engine|reboot|partition|heal)\b")
_OPERATOR_ERROR = re.compile(
    r"network with name \S+ already exists|is already in use by|has active endpoints"
    r"|is (already |not )?paused|paused container|[Cc]ontainer \S+ is not running|No such container"
    r"|is not connected to|no container (found|to start)"
    r"|no endpoint attached to network \S+ found"  # a rename after a failed `network connect`
    r"|cannot join network (namespace )?of a non running container"
    r"|network already exists|network is being used|has dependent containers"  # Podman
    r"|container state improper|no such container|UNIQUE constraint failed: ContainerConfig.Name"
)
"""The engine says the same about a bridge."""


class Player:
    retry_interval = 0.3

    def __init__(self, model: Model) -> None:
        self.model, self.cluster = model, model.cluster
        self.played: list[str] = []
        self.findings: list[Finding] | None = None
        """If it is a list, the history continues after a finding, without the check that has failed."""
        self._failed_checks: set[str] = set()
        self._connections = OpenConnections(self.model)
        self._stale_clients = StaleClients(self.model)
        self.cluster.lab.at_end(self._connections.close)

    def play(self, steps: Iterable[str]) -> None:
        """Raises the first Finding, because later ones would be its consequences."""
        leaks = Leaks(self.model)
        self._play_and_repair(steps)
        self._remove_containers()
        asyncio.run(self._converge(leaks.users, _PATIENCE_AFTER_FAULT))
        self._remove_networks()
        # After a crash of Docker, closing TCP sockets keep a namespace and Docker's veth for 100 s.
        asyncio.run(self._converge(leaks.checks, _PATIENCE_AFTER_FAULT))
        self._check_logs()

    def _report(self, finding: Finding, *titles: str) -> None:
        """``titles`` are those of the checks that have failed."""
        if self.findings is None:
            raise finding
        print(f"FINDING {finding}", flush=True)
        self.findings.append(finding)
        self._failed_checks.update(titles)

    def _play_and_repair(self, steps: Iterable[str]) -> None:
        for step in steps:
            self.played.append(step)
            self._play_step(step)
        for step in self.cluster.repairs():
            self._play_step(step)

    def _prepare(self, step: str) -> tuple[set[str], bool]:
        """Returns the hosts on which the step's commands may fail, and whether the step is a fault."""
        faults = _FAULT.findall(step)
        for host, fault in faults:
            if self.cluster.has_fault and step not in self.cluster.repairs():
                self._connections.close()  # a kernel path is not restored without both daemons
            elif fault == "reboot":
                self._connections.close(host)
        restarted = {host for host, fault in faults if fault not in ("partition", "heal")}
        # Engines need a running plugin: https://docs.docker.com/engine/extend/plugin_api/#plugin-lifecycle
        return self.cluster.without_daemon | restarted, bool(faults)

    def _play_step(self, step: str) -> None:
        print(time.strftime("%T"), step, flush=True)
        impaired, is_fault = self._prepare(step)
        began = time.monotonic()
        with ThreadPoolExecutor() as pool:
            list(pool.map(partial(self._execute, impaired), step.split(CONCURRENTLY)))
        executed = time.monotonic()
        patience = _PATIENCE_AFTER_FAULT if is_fault else _PATIENCE
        asyncio.run(self._converge(self._checks, patience if self.findings is None else _SHORT_PATIENCE))
        print(f"    commands {executed - began:.1f} s, checks {time.monotonic() - executed:.1f} s")
        self._check_logs()
        self._end_step()

    def _check_stale_clients(self) -> None:
        if wrong := asyncio.run(self._stale_clients.wrong_replies()):
            self._report(Finding("wrong-container", "\n  ".join(wrong[:_MAX_LISTED])))

    def _end_step(self) -> None:
        self._check_stale_clients()
        self.model.note_agreement()
        if not self.cluster.has_fault:
            self.cluster.wait_connected()
            asyncio.run(self._connections.open_missing())
            asyncio.run(self._stale_clients.resolve_new_names())

    def _execute(self, impaired: set[str], sequence: str) -> None:
        for command in sequence.split(THEN):
            self.model.note_command(command)
            if error := self._error_of(command):
                print(f"    {command}: {error}", flush=True)
                if command.split()[0] not in impaired and not self._is_expected(command, error):
                    self._report(Finding("command", f"{command}: {error}"))
                self.model.note_failure(command)

    def _error_of(self, command: str) -> str:
        try:
            self.cluster.execute(command)
        except subprocess.TimeoutExpired:
            raise Finding("hang", command) from None
        except CommandFailed as failure:
            return " ".join(failure.stderr.split()) or f"exit status {failure.returncode}"
        return ""

    def _is_expected(self, command: str, error: str) -> bool:
        host, *words = command.split()
        missing = re.search(r"(?:No such network:|network(?= \S+ not found)) (\S+)", error)
        missing = re.search(r"unable to find network with name or ID (\S+):", error) or missing
        if missing and missing[1] in words:  # whether the host should have it is a check of its own
            return "rm" in words or missing[1] not in self.cluster.networks(host)
        if missing and "connect" in words and f"matching network mode {missing[1]}:" in error:
            # As on a bridge, a container cannot be connected once the network of its `docker run` is gone.
            return missing[1] not in self.cluster.networks(host)
        if missing and self.model.has_orphan(host, missing[1]):  # Compose starts all containers of a project
            return missing[1] not in self.cluster.networks(host)
        if re.search(r"has just been removed|there is no network|the network \S+ was removed", error):
            return self.model.uses_removed_network(command)  # the engine keeps its copy for a moment
        if re.search(rf"(has the subnet|is on) {FIXED_PREFIX}.0/24 already", error):
            return True  # a second bridge with that subnet is refused too
        if "Pool overlaps with other one" in error:
            return "--subnet" in words
        return bool(_OPERATOR_ERROR.search(error))

    def _checks(self) -> Checks:
        yield from self._connections.checks()
        for module in (host_checks, name_checks, traffic_checks):
            yield from module.checks(self.model)

    async def _converge(self, list_checks: Callable[[], Checks], seconds: float) -> None:
        """Repeat the failed checks, and all of them whenever Docker reports a change."""
        deadline, slots = time.monotonic() + seconds, asyncio.Semaphore(_MAX_CONCURRENT_CHECKS)

        async def run(title: str) -> str:
            async with slots:
                try:
                    return "" if title in self._failed_checks else await checks[title]()
                except Finding as finding:
                    self._report(finding, title)
                    return ""

        self.model.refresh()
        checks = dict(list_checks())
        while checks:
            is_last_round = time.monotonic() > deadline
            results = await asyncio.gather(*map(run, checks))
            failures = {title: result for title, result in zip(checks, results, strict=True) if result}
            if failures and is_last_round:
                lines = (f"\n  {title}: {result}" for title, result in failures.items())
                listed = "".join(itertools.islice(lines, _MAX_LISTED))
                kind = next(iter(failures)).split()[0]
                self._report(Finding(kind, f"{len(failures)} checks fail{listed}"), *failures)
            if failures:
                await asyncio.sleep(self.retry_interval)
            checks = (
                dict(list_checks()) if self.model.refresh() else {title: checks[title] for title in failures}
            )

    def _check_logs(self) -> None:
        for host in self.cluster.lab.hosts:
            if error := re.search(r"(Traceback|internal error).*(\n.*){0,30}", host.log.read_text()):
                raise Finding("log", f"{host.short}: {error[0]}")

    def _remove_containers(self) -> None:
        removals = [f"{container.host} docker rm -f {container.name}" for container in self.model.containers]
        if removals:
            self._play_step(CONCURRENTLY.join(removals))

    def _remove_networks(self) -> None:
        for host in HOSTS:
            networks = sorted(self.cluster.networks(host) - {SHARED_NETWORK})
            if networks:
                self._play_step(THEN.join(f"{host} docker network rm {network}" for network in networks))
