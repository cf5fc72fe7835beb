"""Writes Docker's containers into the inventory: one check for each container, with one ``inspect``.

Docker tells a network driver neither the container nor its labels. But it reports a container with its labels
when that is created, before its first endpoint. So the container is entered immediately, with labels that are
pending until its image has been read. The image is read only once.
"""

import asyncio
import signal
import time
from collections.abc import Mapping, Sequence
from urllib.parse import quote

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, RunState, Runtime
from tulle.networks.container_reference import is_engine_id
from tulle.resources.labels import Labels
from tulle.runtimes.docker.client import (
    Config,
    DockerClient,
    EndpointSettings,
    EngineRefused,
    Event,
    Image,
    Inspected,
    State,
    Summary,
)
from tulle.runtimes.docker.plugin.network_driver import port_of
from tulle.runtimes.docker.rechecks import Rechecks

PARALLEL = 8
"""Concurrent requests: the engine does not respond for a container while it starts that container."""
STOP_TIMEOUT = 10
"""Docker's default for the seconds between the stop signal and SIGKILL."""
SURVIVAL_MARGIN = 3.0
"""Seconds after its stop timeout at which a container that still runs has survived its stop signal."""
_NO_TIMEOUT = 3600
"""Seconds for a container whose stop timeout is unlimited."""
_EVENT_DETAILS = ("name", "image")
_SHORT_ID = 12


class DockerInventory:
    """A service that listens to Docker's events."""

    def __init__(self, engine: DockerClient, inventory: Inventory) -> None:
        self._engine, self._inventory = engine, inventory
        self._limit = asyncio.Semaphore(PARALLEL)
        self._rechecks = Rechecks("the description of")
        self._signals: dict[str, dict[str, float]] = {}
        """When each container got each signal in its present run. Only events tell that."""
        inventory.unlisted.add(Runtime.DOCKER)

    async def start(self) -> None:
        """Nothing to do before Docker responds."""

    async def stop(self) -> None:
        """Cancel all requests."""
        await self._rechecks.stop()

    def refresh(self, container_id: str) -> None:
        """Ask Docker for a container soon."""
        self._rechecks.request(self._check, container_id)

    def on_event(self, event: Event) -> None:
        """See ``events_and_restarts.Listener``."""
        container_id, attributes = event.actor.id, event.actor.attributes
        if event.kind == "network" and event.action == "connect" and attributes.get("container"):
            self.refresh(attributes["container"])
        if event.kind != "container" or not container_id:
            return
        if event.action == "kill":
            if attributes.get("signal") == str(signal.SIGKILL.value):  # it has no time to drain
                return
            self._signals.setdefault(container_id, {})[attributes.get("signal", "")] = time.monotonic()
        elif event.action in ("start", "die", "destroy"):
            self._signals.pop(container_id, None)
        if event.action in ("create", "start") and self._inventory.get(container_id) is None:
            name, image = (attributes.get(key, "") for key in _EVENT_DETAILS)
            labels = Labels.unread(attributes)
            self._inventory.put(
                ContainerInfo(id=container_id, runtime=Runtime.DOCKER, name=name, image=image, labels=labels)
            )
            if event.action == "create" and labels.decided:
                return
        self.refresh(container_id)

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """See ``events_and_restarts.Listener``."""
        listed = {summary.id for summary in containers}
        for known in self._inventory:
            if known.runtime is Runtime.DOCKER and known.id not in listed:
                self.refresh(known.id)
        for summary in containers:
            container = self._inventory.get(summary.id)
            if container is None:
                container = _from_summary(summary)
                self._inventory.put(container)
            is_at_rest = not summary.alive and not container.runs and not container.interfaces
            if not is_at_rest or not container.labels.decided:
                self.refresh(summary.id)
        self._inventory.unlisted.discard(Runtime.DOCKER)

    async def _check(self, container_id: str) -> float | None:
        """Returns the seconds until a stopping container is considered running again."""
        async with self._limit:
            try:
                found = await self._engine.inspect(container_id)
            except EngineRefused as error:
                if error.status != 404:
                    raise
                self._signals.pop(container_id, None)
                self._inventory.remove(container_id)
                return None
            known = self._inventory.get(container_id)
            if known is not None and known.labels.decided:
                labels = known.labels
            else:
                labels = await self._read_labels(found)
        container = describe(found, labels)
        stopping_for = self._stopping_until(found) - time.monotonic()
        if container.runs and stopping_for > 0:
            self._inventory.put(structs.replace(container, state=RunState.STOPPING))
            return stopping_for
        self._inventory.put(container)
        return None

    async def _read_labels(self, found: Inspected) -> Labels:
        merged = found.config.labels or {}
        if (labels := Labels.unread(merged)).decided:
            return labels
        try:
            image = await self._engine.get(f"/images/{quote(found.image, safe='')}/json", Image)
        except EngineRefused as error:
            if error.status == 404:
                return Labels.without_image(merged, "its image was deleted before tulle could read it")
            return Labels.without_image(merged, f"its image cannot be read ({error})")
        of_image = (image.config or Config()).labels or {}
        return Labels.of(merged, of_image.items())

    def _stopping_until(self, found: Inspected) -> float:
        """On the monotonic clock. Other signals, such as SIGHUP, only reload a server."""
        received = self._signals.get(found.id, {})
        stop_signals = {signal.SIGTERM.value, _signal_number(found.config.stop_signal)}
        times = [received[str(number)] for number in stop_signals if str(number) in received]
        if not times:
            return 0.0
        timeout = found.config.stop_timeout
        if timeout is None:
            timeout = STOP_TIMEOUT
        elif timeout < 0:
            timeout = _NO_TIMEOUT
        return max(times) + timeout + SURVIVAL_MARGIN


def describe(found: Inspected, labels: Labels) -> ContainerInfo:
    """The inventory's value for a container that is not stopping."""
    config = found.config
    interfaces = _interfaces(found.network_settings.networks or {}, found.host_config.network_mode)
    hostname = ""
    if config.hostname and not is_short_id(config.hostname):
        hostname = ".".join(filter(None, [config.hostname, config.domainname]))
    volumes = [mount.name for mount in found.mounts or () if mount.type == "volume" and mount.writable]
    return ContainerInfo(
        id=found.id,
        runtime=Runtime.DOCKER,
        name=found.name.lstrip("/"),
        image=config.image,
        labels=labels,
        state=_run_state(found.state),
        healthy=found.ready,
        interfaces=interfaces,
        hostname=hostname,
        disables_ipv6=found.host_config.disables_ipv6,
        shares_network=found.host_config.network_mode.startswith("container:"),
        volumes=tuple(sorted(name for name in volumes if not is_engine_id(name))),  # anonymous ones have ids
        has_service_name=any(labels.service in interface.aliases for interface in interfaces),
    )


def is_short_id(name: str) -> bool:
    """Whether this is a host name or an alias that Docker has made of a container id."""
    return len(name) == _SHORT_ID and all(digit in "0123456789abcdef" for digit in name)


def _from_summary(summary: Summary) -> ContainerInfo:
    merged: Mapping[str, str] = summary.labels or {}
    return ContainerInfo(
        id=summary.id,
        runtime=Runtime.DOCKER,
        name=summary.name,
        image=summary.image,
        labels=Labels.unread(merged),
        interfaces=_interfaces(summary.networks, summary.host_config.network_mode),
    )


def _run_state(state: State) -> RunState:
    if not state.pid:
        return RunState.STOPPED
    return RunState.PAUSED if state.paused else RunState.RUNNING


def _interfaces(networks: Mapping[str, EndpointSettings], created_with: str) -> tuple[Interface, ...]:
    """``created_with`` is the name or id of the network that comes first."""
    names = sorted(networks, key=lambda name: (created_with not in (name, networks[name].network_id), name))
    return tuple(
        Interface(
            port=port_of(settings.endpoint) if settings.endpoint else "",
            network_id=settings.network_id,
            address=settings.address,
            mac=settings.mac,
            aliases=tuple(alias for alias in settings.aliases or () if not is_short_id(alias)),
            driver_options=tuple(settings.driver_opts or ()),
        )
        for settings in (networks[name] for name in names)
        if settings.endpoint or settings.address
    )


def _signal_number(text: str) -> int:
    """From "SIGQUIT", "QUIT", "3" or "RTMIN+3". SIGTERM is the default."""
    name = text.upper().removeprefix("SIG")
    if name.isdecimal():
        return int(name)
    base, _, offset = name.partition("+")
    number = signal.Signals.__members__.get(f"SIG{base}", signal.SIGTERM).value
    return number + int(offset) if offset.isdecimal() else number
