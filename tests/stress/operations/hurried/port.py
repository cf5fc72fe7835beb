"""Which project must reply at the published port. As with data, the first reply closes an open ownership."""

import time

from stress.operations.containers import Container
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.workloads import PROJECTS

KEPT = 60.0
"""Seconds for which a project certainly keeps its port without a container."""


class Port:
    def __init__(self, cluster: HurriedCluster) -> None:
        self._cluster = cluster
        self.owner = ""
        """Empty while it is open."""
        self.heirs: set[str] = set()
        """The projects of the last handovers. The previous owner may reply until the heir has a backend."""
        self._webs: list[Container] = []  # those of permanent hosts that have run
        self._used_at = 0.0

    def observe(self, webs: list[Container]) -> None:
        """``webs`` are the containers with that port that have run."""
        before, self._webs = self._webs, [web for web in webs if web.host != self._cluster.ephemeral]
        was_used = any(web.project == self.owner for web in before)
        if not was_used and time.monotonic() > self._used_at + KEPT:
            self.owner = ""
        if was_used or any(web.project == self.owner for web in self._webs):
            self._used_at = time.monotonic()

    def note_handover(self, project: str) -> None:
        self.owner, self.heirs = "", {project} if self._cluster.is_complete else set(PROJECTS)

    def note_removal(self, host: str) -> None:
        self.heirs = set(PROJECTS) if self.heirs else set()
        if all(web.host == host for web in self._webs if web.project == self.owner and web.pid):
            self.owner = ""

    def note_agreement(self) -> None:
        """All checks have passed, so a handover to a project with a backend is over."""
        if self.heirs and self.expected:
            self.owner, self._used_at = self.heirs.pop() if len(self.heirs) == 1 else "", time.monotonic()
            self.heirs = set()

    @property
    def expected(self) -> set[str]:
        """The projects of which one must reply now; empty if none must."""
        projects = self.heirs or {self.owner}
        is_served = projects <= {web.project for web in self._webs if web.pid}
        is_known = self._cluster.is_complete if self.heirs else not self._cluster.has_fault
        return projects if is_served and is_known else set()

    def may_refuse(self, project: str, host: str) -> bool:
        return self.owner != project or host in self._cluster.returned

    def judge_reply(self, host: str, server: Container) -> str:
        """What is wrong with a reply at a host's port; empty if nothing is."""
        cluster = self._cluster
        if not (self.owner or self.heirs or cluster.has_fault or server.host == cluster.ephemeral):
            self.owner, self._used_at = server.project, time.monotonic()
        if self.owner in ("", server.project) or cluster.returned & {host, server.host}:
            return ""
        return f"{server} of {server.project} replies at the port of {self.owner} on {host}"
