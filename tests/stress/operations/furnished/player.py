"""The player, which also compares the furnished host with its twin. A history ends with tulle's removal."""

import asyncio
import re
from collections.abc import Iterable

from stress.operations.furnished import active, differences
from stress.operations.furnished.cluster import HOST, FailsOnTwin, FurnishedCluster
from stress.operations.furnished.survey import NOTHING, Survey
from stress.operations.history import Finding
from stress.operations.host_checks import BUSY_MACHINE
from stress.operations.model import Checks
from stress.operations.player import Player

_NEEDS_NO_TULLE = re.compile(rf"{HOST} (add|remove) ")
_ENDS_CONNECTIONS = re.compile(r"flush-conntrack|add (bridged-vm|default-binding)| leave$")
_MAX_LISTED = 30


class FurnishedPlayer(Player):
    cluster: FurnishedCluster

    def play(self, steps: Iterable[str]) -> None:
        self._play_and_repair(steps)
        self._play_step(f"{HOST} tulle status")
        self._remove_containers()
        self._check_status()
        # A later swarm may inherit docker_gwbridge. Until Docker restarts, it waits for the removed driver.
        for command in ("leave", "engine restart", "add swarm"):
            self._play_step(f"{HOST} {command}")

    def _prepare(self, step: str) -> tuple[set[str], bool]:
        if not (self.cluster.has_tulle or self.cluster.has_left or _NEEDS_NO_TULLE.match(step)):
            self.cluster.start_tulle()
        if _ENDS_CONNECTIONS.search(step):
            self._connections.close(HOST)
        self.cluster.after_flush = {}, {}
        return super()._prepare(step)

    def _error_of(self, command: str) -> str:
        try:
            return super()._error_of(command)
        except FailsOnTwin as failure:
            print(f"    fails on the twin too: {' '.join(str(failure).split())}", flush=True)
            if command.split()[1] != "active":
                raise
            return super()._error_of(" ".join((*command.split()[:3], "remove")))

    def _checks(self) -> Checks:
        yield "twin", self._compare
        if self.cluster.has_tulle:
            self.cluster.note_new_networks()
            yield from super()._checks()

    async def _compare(self) -> str:
        cluster = self.cluster
        own, twin = [await asyncio.to_thread(side.residents) for side in (cluster.own, cluster.twin)]
        has_daemon = HOST not in cluster.without_daemon
        if not has_daemon:  # engines need a running plugin to start a container
            twin = {name: one for name, one in twin.items() if name in own or not active.is_on_tulle(one)}
        if own.keys() != twin.keys():
            return f"{sorted(own)} run, but on the twin {sorted(twin)}"
        # In threads, so that the load of the other checks does not look like a loss.
        surveys = Survey(cluster.own, own, has_daemon).facts(), Survey(cluster.twin, twin, has_daemon).facts()
        facts, expected = await asyncio.gather(*(asyncio.to_thread(asyncio.run, one) for one in surveys))
        if expected["host to outside at uplink/4"] == NOTHING:
            return "the twin is offline"
        if cluster.has_tulle and cluster.own.gwbridge_lacks_binding:
            problems = await asyncio.to_thread(cluster.problems, HOST) if has_daemon else {}
            if not has_daemon or "default binding" in problems.get("setting-unapplied", ""):
                facts["status"] = "reports the binding"
        filters_bridges = facts["sysctl bridge/bridge-nf-call-iptables"] == "1"
        if cluster.has_tulle and filters_bridges and f"vpn-{active.BRIDGE_NETWORK}" in own:
            facts["the bridge's router"] = "is behind br_netfilter"
        flushed, expected_flushed = cluster.after_flush
        lines = differences.unexplained(facts | flushed, expected | expected_flushed, cluster.has_tulle)
        listed = "".join(f"\n    {line}" for line in lines[:_MAX_LISTED])
        return f"{len(lines)} differences, with / without tulle:{listed}" if lines else ""

    def _check_status(self) -> None:
        """After each step, the other checks have judged each problem. This is the command's own verdict."""
        done = self.cluster.own.host.try_tulle("status", "--check", "--ignore", "host-drained")
        explained = BUSY_MACHINE.union(*self.model.problems_from_commands(HOST)) - {"host-drained"}
        if self.model.has_one_subnet_twice():  # the containers are gone, but not their networks
            explained.add("networks-overlap")
        if done.returncode != 0 and explained.isdisjoint(self.cluster.problems(HOST)):
            raise Finding("status", f"`status --check` fails: {done.stdout}{done.stderr}")
