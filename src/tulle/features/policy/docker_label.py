"""Tells the rules (``features.policy.enforcer``) which containers of Docker have the label ``tulle.allow``.

Docker names neither the container nor its labels to a network driver. But it reports a container with its
labels when that is created, before its first endpoint. While a container here has rules, new endpoints accept
nothing until Docker has described their container. On other hosts, Docker is asked nothing.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence

from tulle.features.policy.enforcer import PolicyEnforcer
from tulle.features.policy.store import NOTHING
from tulle.resources.policy import LABEL
from tulle.runtimes.docker.client import DockerClient, EndpointSettings, EngineRefused, Event, Summary
from tulle.runtimes.docker.labels import read_labels
from tulle.runtimes.docker.plugin.network_driver import port_of
from tulle.runtimes.docker.rechecks import Rechecks

log = logging.getLogger(__name__)

PARALLEL = 8
"""Requests at the same time: the engine does not answer for a container while it starts that one."""


class AllowLabel:
    """A service that listens to Docker's events."""

    def __init__(self, engine: DockerClient, rules: PolicyEnforcer) -> None:
        self._engine = engine
        self._rules = rules
        self._limit = asyncio.Semaphore(PARALLEL)
        self._rechecks = Rechecks("the label of")

    async def start(self) -> None:
        """Nothing to do before Docker answers."""

    async def stop(self) -> None:
        """Stop all requests."""
        await self._rechecks.stop()

    def on_event(self, event: Event) -> None:
        """A container was created, started, connected or removed."""
        if event.kind == "network" and event.action == "connect":
            self._consider(event.actor.attributes.get("container", ""), has_label=False)
        elif event.kind == "container" and event.action in ("create", "start", "destroy"):
            self._consider(event.actor.id, LABEL in event.actor.attributes)

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """All containers may have changed."""
        stored = {ident for ident, given in self._rules.stored.all().items() if given.in_docker}
        for summary in containers:
            if LABEL in (summary.labels or {}):
                self._consider(summary.id, has_label=True)
            elif summary.id not in stored:
                self._rules.named_by_docker(summary.id, _ports(summary.networks.values()), None, False)
        for ident in stored:
            self._consider(ident, has_label=False)

    def _consider(self, ident: str, has_label: bool) -> None:
        given = self._rules.stored.get(ident)
        if has_label and given.label is None and not given.of_image:
            self._rules.unread.add(ident)
        if ident and (given != NOTHING or ident in self._rules.unread or self._rules.is_held()):
            self._rechecks.request(self._check, ident)

    async def _check(self, ident: str) -> None:
        try:
            async with self._limit:
                found = await self._engine.inspect(ident)
        except EngineRefused as error:
            if error.status != 404:
                raise
            self._rules.forget(ident)
            return
        given = self._rules.stored.get(ident)
        label, of_image = given.label, given.of_image
        if LABEL in (found.config.labels or {}) and label is None and not of_image:
            try:
                label = (await read_labels(self._engine, found, LABEL)).own.get(LABEL)
                of_image = label is None
            except EngineRefused as error:
                if error.status != 404:
                    raise
                log.warning(
                    "%s accepts nobody: its label %s may be that of its image, which is gone",
                    found.name,
                    LABEL,
                )
                label = ""
        if label is not None and found.host_config.network_mode.startswith("container:"):
            self._rules.without_effect[ident] = (
                f"the label {LABEL} of {found.name.lstrip('/')} has no effect, because it uses the network of"
                " another container; give the label to that one"
            )
        places = (found.network_settings.networks or {}).values()
        self._rules.named_by_docker(ident, _ports(places), label, of_image)


def _ports(places: Iterable[EndpointSettings]) -> list[str]:
    return [port_of(endpoint_settings.endpoint) for endpoint_settings in places if endpoint_settings.endpoint]
