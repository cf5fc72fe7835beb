"""Tells other hosts about data that this host has without a claim, so that no empty copy claims it first.

Such data belongs to a project that runs on a bridge, or that was down when tulle arrived. Each volume or
directory is gossiped as a *notice*: a claim of the kind UNCLAIMED, which owns nothing. A notice ends with its
directory, or when any host claims a service with that mount.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from tulle.core.containers.inventory import ContainerInfo, RunState
from tulle.core.core import Core
from tulle.features.claims.ledger import Ledger
from tulle.features.claims.subjects import data_subject, describe_mount, mount_key, mounts_by_key
from tulle.host.concurrency.checks import Check
from tulle.host.containers.local_data import DataMount, has_data, is_deleted, locate
from tulle.resources.containers.record import Claim, ClaimKind

MAX_NOTICES = 256
"""The limit for one host. Data beyond it is not protected, and new data mostly comes from CI jobs."""
FIRST_POLL, LAST_POLL = 0.1, 2.0
"""Seconds between looks for deleted directories. `down --volumes` deletes them soon after the containers."""
POLLED_AT_ONCE = 16
"""The directories take turns, so that an idle host's cost does not grow with their number."""

Key = tuple[str, str]
"""A project and a ``mount_key``."""


class _Candidate(NamedTuple):
    """``is_in_use``: a container runs with it, so it may get data at any time."""

    mount: DataMount
    is_in_use: bool


class UnclaimedData:
    def __init__(self, core: Core, ledger: Ledger) -> None:
        self._runner, self._channel, self._ledger = core.runner, core.runner.node.containers, ledger
        self._inventory = core.inventory
        self._candidates: dict[Key, _Candidate] = {}
        self._notices: dict[Key, Claim] = {}  # the first is polled next
        self._poll = FIRST_POLL
        self.check = Check("the list of unclaimed data", self._reconcile)
        core.inventory.volume_listeners.append(self.volumes_listed)

    def start(self) -> None:
        # A `join` drops the notices, and Docker does not describe a stopped container again.
        for container in self._inventory:
            if not self._inventory.endpoints_of(container):
                self._consider(container, is_in_use=False)
        self._runner.spawn(self.check.run())

    def volumes_listed(self, volumes: Iterable[tuple[str, DataMount]]) -> None:
        for project, mount in volumes:
            self._candidates.setdefault((project, mount_key("", mount)), _Candidate(mount, is_in_use=False))
        self.check.request()

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if after is None and before is not None:
            self._consider(before, is_in_use=False)
        elif after is not None and after.state is not RunState.UNKNOWN:
            self._consider(after, is_in_use=after.runs)

    def _consider(self, container: ContainerInfo, is_in_use: bool) -> None:
        subject = data_subject(container)
        if subject is not None and container.has_run and not self._ledger.claims(subject):
            for key, mount in mounts_by_key(container).items():
                self._candidates[subject.project, key] = _Candidate(mount, is_in_use)
            self.check.request()

    def claims_changed(self) -> None:
        if self._notices or self._ledger.own_notices():
            self.check.request()

    async def _reconcile(self) -> float | None:
        if not self._ledger.applies:
            self._candidates.clear()
            return None
        if self.check.was_requested or self._candidates or not self._notices:
            await self._update()
        polled = list(self._notices)[:POLLED_AT_ONCE]
        notices = [self._notices[key] for key in polled]
        deleted = await asyncio.to_thread(lambda: list(map(_is_deleted, notices))) if notices else []
        for key, is_gone in zip(polled, deleted, strict=True):
            self._notices[key] = self._notices.pop(key)
            if is_gone:
                self._set(key, None)
        pause, self._poll = self._poll, min(1.5 * self._poll, LAST_POLL)
        return pause if self._notices else None

    async def _update(self) -> None:
        """Follow the candidates and the claims."""
        stored = {(notice.project, notice.subject): notice for notice in self._ledger.own_notices()}
        self._notices = {key: stored[key] for key in (*self._notices, *stored) if key in stored}
        for key in [key for key in self._notices if self._ledger.is_claimed(*key)]:
            self._set(key, None)
        while self._candidates:
            key, candidate = self._candidates.popitem()
            if self._ledger.is_claimed(*key):
                continue
            notice = await asyncio.to_thread(_notice_of, key, candidate)
            # A directory that is missing may be on a disk that is not mounted. Only the poll can tell.
            if notice is not None and (key in self._notices or len(self._notices) < MAX_NOTICES):
                self._set(key, notice if notice.locations else None)
            if key in self._notices:
                self._notices, self._poll = {key: self._notices[key]} | self._notices, FIRST_POLL

    def _set(self, key: Key, notice: Claim | None) -> None:
        if notice is not None:
            self._channel.claim(notice)
            self._notices[key] = notice
        elif key in self._notices:
            self._channel.release(self._notices.pop(key))
        self._runner.pump_soon()


def _notice_of(key: Key, candidate: _Candidate) -> Claim | None:
    """None if the directory is missing. Without ``locations`` if it is empty. Blocking."""
    if (location := locate(candidate.mount.path)) is None:
        return None
    return Claim(
        kind=ClaimKind.UNCLAIMED,
        project=key[0],
        subject=key[1],
        detail=describe_mount(candidate.mount),
        locations=(location,) if candidate.is_in_use or has_data(candidate.mount) else (),
    )


def _is_deleted(notice: Claim) -> bool:
    return all(map(is_deleted, notice.locations))
