"""Lists the containers that ``cluster leave`` has disconnected, with the commands that connect them again.

tulle does not reconnect a running container by itself, because the next cluster may not be meant to reach it.
Instead, ``cluster leave`` and ``status`` show the user these commands. A stopped container needs no command:
it keeps its network settings, and ``ContainerRepair`` gives it the new networks.

The commands are recorded before the host leaves, because Docker forgets a container's aliases and fixed
address when it disconnects the container (``disconnectFromNetwork`` in moby 28's
daemon/container_operations.go). ``cluster leave`` deletes the state file, so the list has a file of its own,
which stays until the list is empty.
"""

import asyncio
import logging
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import msgspec

from tulle.core.containers.inventory import Inventory, Runtime
from tulle.errors import UserError
from tulle.features.policy.outside_copy import uncopied
from tulle.features.policy.store import NOTHING, StoredPolicy
from tulle.host.containers import netns_lookup
from tulle.host.state import safeguards
from tulle.networks.container_reference import AttachmentId
from tulle.networks.endpoints import CNI, DOCKER, DOCKER_NETWORK, PODMAN, Container, Endpoint, Endpoints
from tulle.problems import Code, Problem
from tulle.resources.policy import LABEL
from tulle.runtimes.docker.client import DockerClient, EndpointSettings, EngineRefused
from tulle.runtimes.docker.inventory import is_truncated_id
from tulle.runtimes.docker.plugin.networks.engine_networks import list_networks
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of
from tulle.runtimes.docker.plugin.socket import fail_fast_file

FILE = "cut-off.json"
log = logging.getLogger(__name__)


class CutOff(msgspec.Struct, frozen=True):
    """One container that has lost one network."""

    container: Container
    engine: str
    """The name of an ``Engine``. A Docker container has DOCKER_NETWORK if it was on a network of tulle's
    Docker driver, and DOCKER if tulle itself had attached it."""
    network: str  # for DOCKER_NETWORK, the name in Docker
    remedy: str  # how the user connects it again
    was_stopped: bool = False
    """The container was not running when the host left. Only ``cluster leave`` shows such an entry, and
    ``status`` then drops it."""


class CutOffContainers:
    """Keeps the file, and reports its containers in ``status`` until they are connected again or removed."""

    def __init__(self, state_dir: str) -> None:
        self._state_dir = state_dir
        self._file = Path(state_dir, FILE)
        self._is_leaving = False
        """Set by ``record``. The recorded containers stay connected for a moment, so ``problems`` would take
        them for reconnected. It must not drop them from the file then."""

    def read(self) -> list[CutOff]:
        try:
            return msgspec.json.decode(safeguards.read(self._file) or b"[]", type=list[CutOff])
        except (OSError, msgspec.DecodeError) as error:
            log.warning("%s is ignored: %s", self._file, error)
            return []

    async def record(
        self,
        endpoints: Sequence[Endpoint],
        policies: Mapping[str, StoredPolicy],
        docker: DockerClient | None,
        driver: str,
    ) -> list[str]:
        """Add the containers of these endpoints to the file, and the stopped containers of the ``driver``.

        ``driver`` is the name of tulle's Docker driver. An error must not prevent leaving, so errors are
        returned as warnings for the user.
        """
        self._is_leaving = True
        # Allow rules without a copy outside the state directory are deleted with the state file.
        warnings = [
            f"the allow rules of {ident[:12]} cannot be kept; do not connect or start it, but create it again"
            f" with the label {shlex.quote(f'{LABEL}={policy.command}')}"
            for ident, policy in uncopied(policies, self._state_dir).items()
        ]
        entries = [
            _entry_of_endpoint(endpoint, policies)
            for endpoint in endpoints
            if endpoint.engine != DOCKER_NETWORK
        ]
        veths = {endpoint.veth for endpoint in endpoints if endpoint.engine == DOCKER_NETWORK}
        if veths and docker is not None:
            try:
                entries += await _on_docker_networks(docker, veths)
            except UserError as error:
                warnings.append(f"cannot list the containers that lose their Docker networks: {error}")
        # The driver's ``fail_fast_file`` exists while the driver runs, and while Docker still has networks of
        # the driver. So without it, no stopped container can be on such a network.
        if docker is not None and fail_fast_file.exists(driver):
            try:
                entries += await _stopped(docker, driver)
            except UserError as error:  # no warning, because stopped containers lose no settings
                log.info("cannot list the stopped containers: %s", error)
        # A new entry replaces an entry of an earlier ``cluster leave`` for the same container and network.
        latest = {(entry.container.id, entry.network): entry for entry in (*self.read(), *entries)}
        try:
            await self._write(list(latest.values()))
        except OSError as error:
            warnings.append(f"cannot write {self._file}: {error.strerror}")
            if entries:
                warnings.append("save this list, because `tulle status` cannot repeat it")
                warnings += instructions(entries)
        return warnings

    async def problems(self, endpoints: Endpoints, inventory: Inventory) -> list[Problem]:
        """Report the running containers that are still cut off, and drop connected and removed ones."""
        entries = self.read()
        remaining = [entry for entry in entries if await _is_cut_off(entry, endpoints, inventory)]
        if remaining != entries and not self._is_leaving:
            try:
                await self._write(remaining)
            except OSError as error:  # the result is right anyway, and the next call tries again
                log.warning("cannot shorten the list of disconnected containers: %s", error)
        return [
            Problem(
                Code.CONTAINER_CUT_OFF,
                f"`tulle cluster leave` has disconnected {entry.container.shown}",
                entry.remedy,
            )
            for entry in remaining
            if _runs(entry, inventory)
        ]

    async def _write(self, entries: Sequence[CutOff]) -> None:
        """Replace the file; without entries, remove it. Raises OSError."""
        content = msgspec.json.encode(entries) if entries else b""
        await asyncio.to_thread(safeguards.write, self._file, content)


def instructions(entries: Sequence[CutOff]) -> list[str]:
    """The lines that tell the user how to connect these containers again."""
    if not entries:
        return []
    return [
        "these containers are disconnected; to connect them again after `tulle init` or `tulle join`:",
        *(f"  {entry.container.shown}: {entry.remedy}" for entry in entries),
        "create any network that the next cluster lacks first, with its former options",
    ]


def _entry_of_endpoint(endpoint: Endpoint, policies: Mapping[str, StoredPolicy]) -> CutOff:
    container, network = endpoint.container, endpoint.network.name
    if endpoint.engine in (PODMAN, CNI):
        remedy = "restart it"
    else:
        options = ["--network", network] if network else []
        if (rules := policies.get(container.id, NOTHING).command) is not None:
            options += ["--allow", rules]
        attach = _advice_to_run("tulle", "container", "attach", *options, container.shown)
        remedy = f"{attach}, with its former options"
    return CutOff(container, endpoint.engine.name, network, remedy)


async def _on_docker_networks(docker: DockerClient, veths: set[str]) -> list[CutOff]:
    """Entries for the running containers that Docker has connected through these veths. Raises UserError."""

    def is_ours(settings: EndpointSettings) -> bool:
        return bool(settings.endpoint) and veth_of(settings.endpoint) in veths

    entries = []
    for summary in await docker.containers():
        if not (summary.alive and any(map(is_ours, summary.networks.values()))):
            continue
        try:
            inspected = await docker.inspect(summary.id)  # the list has no aliases
        except EngineRefused as error:
            log.debug("%s was just removed: %s", summary.name, error)
            continue
        container = Container(AttachmentId(summary.id), namespace="", reference="", name=summary.name)
        for network, settings in (inspected.network_settings.networks or {}).items():
            if is_ours(settings):
                options = _connect_options(summary.name, settings)
                remedy = _advice_to_run("docker", "network", "connect", *options, network, summary.name)
                entries.append(CutOff(container, DOCKER_NETWORK.name, network, remedy))
    return entries


async def _stopped(docker: DockerClient, driver: str) -> list[CutOff]:
    """Entries for the stopped containers on this driver's networks. Raises UserError."""
    networks = {network.name for network in await list_networks(docker, driver)}
    return [
        CutOff(
            Container(AttachmentId(summary.id), namespace="", reference="", name=summary.name),
            DOCKER_NETWORK.name,
            network,
            f"it is stopped, and can start once the network {network} exists again",
            was_stopped=True,
        )
        for summary in await docker.containers()
        if not summary.alive
        for network in sorted(summary.networks.keys() & networks)
    ]


def _connect_options(name: str, settings: EndpointSettings) -> Iterable[str]:
    """The flags of ``docker network connect`` that restore these settings of the container ``name``."""
    for alias in dict.fromkeys(settings.aliases or ()):
        if alias != name and not is_truncated_id(alias):
            yield f"--alias={alias}"
    yield from (f"--link={link}" for link in settings.links or ())
    for key, value in (settings.driver_opts or {}).items():
        yield f'--driver-opt="{key}={value}"'  # Docker reads the option as CSV
    if settings.fixed_address:
        yield f"--ip={settings.fixed_address}"
    if settings.gw_priority:
        yield f"--gw-priority={settings.gw_priority}"


def _advice_to_run(*command: str) -> str:
    return f"run `{shlex.join(command)}`"


def _is_of_docker(entry: CutOff) -> bool:
    return entry.engine in (DOCKER.name, DOCKER_NETWORK.name)


async def _is_cut_off(entry: CutOff, endpoints: Endpoints, inventory: Inventory) -> bool:
    """Whether an entry must stay in the list.

    A container that was already stopped when the host left does not stay: it has kept its network settings.
    """
    if entry.was_stopped:
        return False
    # Any endpoint counts, except on Docker driver networks, which are checked one by one below.
    is_attached_again = endpoints.of(entry.container.id) and entry.engine != DOCKER_NETWORK.name
    if is_attached_again:
        return False
    if not _is_of_docker(entry):  # it stays as long as it runs
        return await netns_lookup.exists(entry.container)
    known = inventory.get(entry.container.id)
    if known is None:
        return Runtime.DOCKER in inventory.unlisted  # it was removed, unless Docker has not responded yet
    return entry.network not in known.networks  # it stays until Docker lists it on that network again


def _runs(entry: CutOff, inventory: Inventory) -> bool:
    """Whether an entry's container runs, so that ``status`` reports it.

    A Docker container that has stopped since it was cut off is not reported. It still stays in the list,
    because it would start again without its network.
    """
    known = inventory.get(entry.container.id)
    return not _is_of_docker(entry) or (known is not None and known.runs)
