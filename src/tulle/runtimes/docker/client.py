"""A client of the Docker Engine API.

Paths contain no API version, so the engine uses its newest. The fields that are read here are the same in all
versions.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Awaitable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from urllib.parse import quote

import aiohttp
import msgspec
from aiohttp.http_exceptions import LineTooLong

from tulle.errors import Kind, UserError
from tulle.host.system.socket_activation import SocketActivation, file_identity

DEFAULT_SOCKET = "/var/run/docker.sock"
TIMEOUT = 10.0
"""Seconds for a small request."""

SWARM_TIMEOUT = 25.0
"""Seconds for a request that a swarm manager passes to its leader. The manager waits 20 seconds for an
unreachable leader."""

LIST_TIMEOUT = 1.0
"""Seconds for a list of containers while a user waits for it."""

_DISABLES_IPV6 = re.compile(r"\s*net[./]ipv6[./]conf[./](.+)[./]disable_ipv6\s*=\s*[1-9]")
_ENDPOINT_SYSCTLS = "com.docker.network.endpoint.sysctls"
_PODMAN_HEADER = "Libpod-Api-Version"
_MAX_EVENT_SIZE = 1 << 20
"""Bytes; an event contains all labels of its container."""


class EngineUnreachable(UserError):
    """No engine responds on the socket. ``Kind.SILENT``: it accepts connections, but hangs."""

    def __init__(self, socket: str, reason: str, kind: Kind = Kind.OTHER) -> None:
        super().__init__(f"Docker does not answer on {socket} ({reason}); is it running?", 503, kind)


class EngineStopped(EngineUnreachable):
    """Only systemd listens on the socket. A connection would start the engine, so none is made."""

    def __init__(self) -> None:
        UserError.__init__(self, "Docker is not running; `systemctl start docker` starts it", 503)


class EngineIsPodman(EngineUnreachable):
    """The socket is Podman's, as with the package podman-docker. Podman has its own plugins."""

    def __init__(self, socket: str) -> None:
        UserError.__init__(self, f"{socket} is Podman's socket, not Docker's", 503)


class EngineRefused(UserError):
    """The engine responded with an error: its message and HTTP status."""


class Health(msgspec.Struct, frozen=True, rename="pascal"):
    """The result of a container's health check: starting, healthy or unhealthy."""

    status: str = ""


class State(msgspec.Struct, frozen=True, rename="pascal"):
    """The state of a container. ``pid`` is 0 if it does not run; ``restarting``: its policy will start it.

    ``health`` None: it has no health check. ``error`` says why its last start failed.
    """

    running: bool = False
    restarting: bool = False
    paused: bool = False
    pid: int = 0
    exit_code: int = 0
    started_at: str = ""
    health: Health | None = None
    error: str = ""

    @property
    def has_run(self) -> bool:
        """Before the first start, Docker reports Go's zero time."""
        return self.started_at != "" and not self.started_at.startswith("0001-")

    def same_run(self, other: State) -> bool:
        """Whether both states are of the same run, between one start and its end."""
        return (self.pid, self.started_at) == (other.pid, other.started_at)


class HealthCheck(msgspec.Struct, frozen=True, rename="pascal"):
    """How a container is checked. ``test`` is empty or "NONE" if it is not."""

    test: list[str] | None = None


class Config(msgspec.Struct, frozen=True, rename="pascal"):
    healthcheck: HealthCheck | None = None
    hostname: str = ""
    domainname: str = ""
    labels: dict[str, str] | None = None
    env: list[str] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None
    image: str = ""
    stop_signal: str = ""
    stop_timeout: int | None = None
    exposed_ports: dict[str, object] | None = None

    @property
    def ports(self) -> list[int]:
        """The exposed ports. Docker lists them like "80/tcp"."""
        matches = (re.match(r"[0-9]{1,5}", port) for port in self.exposed_ports or ())
        return [int(match[0]) for match in matches if match]

    @property
    def lowest_port(self) -> int:
        """The lowest exposed port, or 0."""
        return min(self.ports, default=0)


class Image(msgspec.Struct, frozen=True, rename="pascal"):
    config: Config | None = None


class RestartPolicy(msgspec.Struct, frozen=True, rename="pascal"):
    """The restart policy: no, always, unless-stopped, on-failure."""

    name: str = ""

    @property
    def is_set(self) -> bool:
        return self.name not in ("", "no")


class PortBinding(msgspec.Struct, frozen=True, rename="pascal"):
    """An address and port of the host."""

    host_ip: str = ""
    host_port: str = ""


class HostConfig(msgspec.Struct, frozen=True, rename="pascal"):
    """The part of a container's configuration that depends on the host."""

    network_mode: str = ""
    restart_policy: RestartPolicy = RestartPolicy()
    sysctls: dict[str, str] | None = None
    dns: list[str] | None = None
    port_bindings: dict[str, list[PortBinding] | None] | None = None
    auto_remove: bool = False
    privileged: bool = False
    cap_add: list[str] | None = None

    @property
    def network_of(self) -> str:
        """The container whose network namespace it uses, or "". Docker stores the id, even for a name."""
        mode, _, owner = self.network_mode.partition(":")
        return owner if mode == "container" else ""

    @property
    def disables_ipv6(self) -> bool:
        """Whether the user has turned IPv6 off for all interfaces, or for new ones."""
        return not {"all", "default"}.isdisjoint(self.interfaces_without_ipv6)

    @property
    def interfaces_without_ipv6(self) -> list[str]:
        return _without_ipv6(f"{name}={value}" for name, value in (self.sysctls or {}).items())


def _without_ipv6(sysctls: Iterable[str]) -> list[str]:
    """The interfaces at which these ``NAME=VALUE`` settings turn IPv6 off."""
    return sorted(found[1] for found in map(_DISABLES_IPV6.match, sysctls) if found)


class EndpointIpamConfig(msgspec.Struct, frozen=True, rename="pascal"):
    """The address settings of a container on a network: ``--ip``."""

    ipv4_address: str = msgspec.field(name="IPv4Address", default="")


class EndpointSettings(msgspec.Struct, frozen=True, rename="pascal"):
    """The connection of a container to a network, even while the container does not run."""

    network_id: str = msgspec.field(name="NetworkID", default="")
    endpoint: str = msgspec.field(name="EndpointID", default="")
    address: str = msgspec.field(name="IPAddress", default="")
    ipv6_address: str = msgspec.field(name="GlobalIPv6Address", default="")
    mac: str = msgspec.field(name="MacAddress", default="")
    aliases: list[str] | None = None
    links: list[str] | None = None
    driver_opts: dict[str, str] | None = None
    ipam_config: EndpointIpamConfig | None = msgspec.field(name="IPAMConfig", default=None)
    gw_priority: int = 0

    @property
    def disables_ipv6(self) -> bool:
        """Whether the user has turned IPv6 off for this interface."""
        return bool(_without_ipv6((self.driver_opts or {}).get(_ENDPOINT_SYSCTLS, "").split(",")))

    @property
    def fixed_address(self) -> str:
        """The address that the user chose, or an empty string."""
        return self.ipam_config.ipv4_address if self.ipam_config is not None else ""


class NetworkSettings(msgspec.Struct, frozen=True, rename="pascal"):
    """The networks of a container by name, and its published ports by its own port, such as "80/tcp"."""

    networks: dict[str, EndpointSettings] | None = None
    ports: dict[str, list[PortBinding] | None] | None = None


class Mount(msgspec.Struct, frozen=True, rename="pascal"):
    """A volume or directory in a container. Only volumes have a ``name``."""

    type: str = ""
    name: str = ""
    source: str = ""
    destination: str = ""
    driver: str = ""
    writable: bool = msgspec.field(name="RW", default=True)


class Volume(msgspec.Struct, frozen=True, rename="pascal"):
    """``mountpoint`` is its directory on the host."""

    driver: str = ""
    mountpoint: str = ""
    options: dict[str, str] | None = None
    name: str = ""
    labels: dict[str, str] | None = None


class _Volumes(msgspec.Struct, frozen=True, rename="pascal"):
    volumes: list[Volume] | None = None


class Inspected(msgspec.Struct, frozen=True, rename="pascal"):
    """A container. ``hosts_path`` is the path of its hosts file on the host."""

    id: str
    name: str
    state: State
    config: Config = Config()
    host_config: HostConfig = HostConfig()
    hosts_path: str = ""
    network_settings: NetworkSettings = NetworkSettings()
    image: str = ""
    mounts: list[Mount] | None = None

    @property
    def networks(self) -> Mapping[str, EndpointSettings]:
        return self.network_settings.networks or {}

    @property
    def ready(self) -> bool:
        """Whether its health check has passed, or it has none. Before its start, it has no health yet."""
        if self.state.health is not None and self.state.health.status not in ("", "none"):
            return self.state.health.status == "healthy"
        test = self.config.healthcheck.test if self.config.healthcheck is not None else None
        return not test or test[0] == "NONE"


class Summary(msgspec.Struct, frozen=True, rename="pascal"):
    """A container in a list. ``state`` is created, running, paused, restarting, exited, removing or dead."""

    id: str
    names: list[str] | None = None
    image: str = ""
    labels: dict[str, str] | None = None
    state: str = ""
    host_config: HostConfig = HostConfig()
    network_settings: NetworkSettings = NetworkSettings()
    image_id: str = msgspec.field(name="ImageID", default="")
    mounts: list[Mount] | None = None

    @property
    def networks(self) -> Mapping[str, EndpointSettings]:
        """Its networks by name, even while it does not run."""
        return self.network_settings.networks or {}

    @property
    def name(self) -> str:
        """Its name, or its truncated ID without one."""
        return (self.names or [self.id[:12]])[0].lstrip("/")

    @property
    def alive(self) -> bool:
        """Whether it has processes."""
        return self.state in ("running", "paused")


class AddressPool(msgspec.Struct, frozen=True, rename="pascal"):
    """The engine chooses subnets with the prefix length ``size`` from ``base``."""

    base: str = ""
    size: int = 0


class Manager(msgspec.Struct, frozen=True, rename="pascal"):
    """A manager of the swarm. ``addr`` is ``HOST:PORT``."""

    addr: str = ""


class Swarm(msgspec.Struct, frozen=True, rename="pascal"):
    """The swarm, as reported by one node. ``node_addr`` is that node's address."""

    node_addr: str = ""
    remote_managers: list[Manager] | None = None

    def peers(self) -> list[str]:
        """The addresses of the managers, without this node's own."""
        managers = self.remote_managers or ()
        hosts = (manager.addr.rpartition(":")[0] for manager in managers)
        return [host for host in hosts if host and host != self.node_addr]


class Info(msgspec.Struct, frozen=True, rename="pascal"):
    security_options: list[str] | None = None
    server_version: str = ""
    docker_root_dir: str = ""
    default_address_pools: list[AddressPool] | None = None
    driver: str = ""
    driver_status: list[list[str]] | None = None
    swarm: Swarm = Swarm()
    live_restore_enabled: bool = False

    def is_at_least(self, major_version: int) -> bool:
        major = self.server_version.partition(".")[0]
        return major.isdecimal() and int(major) >= major_version

    @property
    def has_containerd_images(self) -> bool:
        """Whether containerd stores its images, which is the default from Docker 29 on."""
        return ["driver-type", "io.containerd.snapshotter.v1"] in (self.driver_status or ())


class Actor(msgspec.Struct, frozen=True):
    """The object of an event. ``attributes`` are its labels, image and name, and details of the event."""

    id: str = msgspec.field(name="ID", default="")
    attributes: dict[str, str] = msgspec.field(name="Attributes", default_factory=dict)


class Event(msgspec.Struct, frozen=True):
    """An event: ``kind`` of object ("container", "network", ...) and ``action`` ("start", "die", ...).

    ``time`` is the engine's clock, in nanoseconds.
    """

    kind: str = msgspec.field(name="Type", default="")
    action: str = msgspec.field(name="Action", default="")
    actor: Actor = msgspec.field(name="Actor", default=Actor())
    time: int = msgspec.field(name="timeNano", default=0)


class DockerClient:
    """Requests to the engine behind one unix socket. Every method may raise EngineUnreachable.

    For use in one event loop.
    """

    def __init__(self, socket: str = DEFAULT_SOCKET) -> None:
        self.socket = socket
        self._activation = SocketActivation(socket)  # tells whether only systemd listens on it
        self._probing = asyncio.Lock()  # held by ``is_pruning``
        self._session: aiohttp.ClientSession | None = None
        self._podman_socket: tuple[int, int] | None = None
        """The ``file_identity`` of the socket on which Podman has responded. It gets no further requests,
        because they would keep Podman's service running."""

    async def close(self) -> None:
        """Cancel all requests. The next one connects again."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: object = None,
        timeout: float | None = TIMEOUT,
    ) -> bytes:
        """The body of the response. Raises EngineRefused when the status is an error."""
        with self._explained():
            async with asyncio.timeout(timeout), await self._send(method, path, query, body) as response:
                return await response.read()

    async def get[T](
        self, path: str, kind: type[T], query: Mapping[str, str] | None = None, timeout: float = TIMEOUT
    ) -> T:
        """The decoded response. Raises EngineRefused, even if the response cannot be understood."""
        return _decoded(await self.request("GET", path, query=query, timeout=timeout), kind)

    async def inspect(self, container: str) -> Inspected:
        """A container by id, id prefix or name. EngineRefused with 404: there is none."""
        return await self.get(f"/containers/{quote(container, safe='')}/json", Inspected)

    async def find(self, container: str) -> Inspected | None:
        """Like ``inspect``; None if there is no such container."""
        return await unless_missing(self.inspect(container))

    async def find_volume(self, name: str) -> Volume | None:
        """None if there is no such volume."""
        return await unless_missing(self.get(f"/volumes/{quote(name, safe='')}", Volume))

    async def local_volumes(self, label: str) -> list[Volume]:
        """The volumes of the driver "local" that have a label. Raises UserError after a timeout,
        because a broken volume plugin can block this request alone."""
        filters = json.dumps({"driver": ["local"], "label": [label]})
        try:
            return (await self.get("/volumes", _Volumes, {"filters": filters})).volumes or []
        except EngineUnreachable as error:
            if error.kind is not Kind.SILENT:
                raise
            raise UserError("the request timed out; check `docker plugin ls`") from error

    async def info(self) -> Info:
        """This is slow, above all on a swarm manager whose leader is unreachable."""
        return await self.get("/info", Info, timeout=SWARM_TIMEOUT)

    async def remaps_users(self) -> bool:
        """Whether containers have user namespaces (`--userns-remap`, or an engine without root)."""
        options = (await self.info()).security_options or []
        return any(option.startswith(("name=userns", "name=rootless")) for option in options)

    async def is_pruning(self) -> bool:
        """Whether a `prune` command is running.

        This probes with a prune of its own. If another prune is running, the engine refuses it with 409
        before it reads the filters. Otherwise it rejects the filters, which are invalid, and prunes nothing.
        """
        filters = json.dumps({"label": ["tulle.none"], "until": ["never"]})
        try:
            async with self._probing:  # two probes would take each other for a prune
                await self.request("POST", "/networks/prune", query={"filters": filters})
        except EngineRefused as error:
            return error.status == 409
        return False

    async def is_busy(self) -> bool:
        """Whether the engine may still be starting or connecting a container that it began before this call.

        The engine holds the container's lock meanwhile, and ``inspect`` needs that lock too. So the engine is
        busy if a request times out while this inspects all containers. A stopped engine is not busy.
        """
        try:
            for container in await self.containers():
                with suppress(EngineRefused):  # it was removed
                    await self.inspect(container.id)
        except EngineUnreachable as error:
            return error.kind is Kind.SILENT
        return False

    async def containers(self, timeout: float = TIMEOUT) -> list[Summary]:
        """All containers, running or not."""
        return await self.get("/containers/json", list[Summary], {"all": "1"}, timeout)

    async def containers_among(self, container_ids: Iterable[str]) -> list[Summary]:
        """Like ``containers``, for at least one ID."""
        filters = json.dumps({"id": sorted(container_ids)})
        return await self.get("/containers/json", list[Summary], {"all": "1", "filters": filters})

    async def containers_on(self, networks: Iterable[str]) -> list[Summary]:
        """Like ``containers``, for at least one name or ID of a network."""
        filters = json.dumps({"network": sorted(networks)})
        return await self.get("/containers/json", list[Summary], {"all": "1", "filters": filters})

    async def containers_called(self, name: str) -> list[Summary]:
        """Like ``containers``, for an exact name: at most one."""
        query = {"all": "1", "filters": json.dumps({"name": [name]})}  # the filter is a pattern
        listed = await self.get("/containers/json", list[Summary], query)
        return [summary for summary in listed if f"/{name}" in (summary.names or ())]

    async def startable_containers(self, name: str = "") -> list[Summary]:
        """The containers that do not run, including those that are starting. ``name`` is a pattern."""
        filters = json.dumps({"status": ["created", "exited", "restarting"], "name": [name] if name else []})
        return await self.get("/containers/json", list[Summary], {"all": "1", "filters": filters})

    @asynccontextmanager
    async def events(
        self, filters: Mapping[str, Sequence[str]], since: int | None = None
    ) -> AsyncIterator[AsyncIterator[Event]]:
        """New events, and before them those since ``since`` that the engine still has.

        ``since`` is the ``time`` of an event, which may be repeated. ``filters`` are the engine's ("type",
        "event", ...). The events end with EngineUnreachable.
        """
        query = {"filters": json.dumps({key: list(values) for key, values in filters.items()})}
        if since is not None:
            query["since"] = f"{since // 10**9}.{since % 10**9:09}"
        with self._explained():
            async with asyncio.timeout(TIMEOUT):  # events have no timeout, but begin immediately
                response = await self._send("GET", "/events", query, None)
        async with response:
            yield self._each_event(response)

    async def _each_event(self, response: aiohttp.ClientResponse) -> AsyncIterator[Event]:
        while True:
            with self._explained():
                line = await response.content.readline(max_line_length=_MAX_EVENT_SIZE)
            if not line:
                raise EngineUnreachable(self.socket, "it ended")
            yield _decoded(line, Event)

    async def _send(
        self, method: str, path: str, query: Mapping[str, str] | None, body: object
    ) -> aiohttp.ClientResponse:
        """The response, whose body is not read yet. Raises EngineRefused.

        The caller limits the time, and aiohttp's own timeouts are off. They hide a cancellation that comes at
        the same moment, so a task that retries after timeouts would keep running although it was cancelled.
        """
        socket_file = file_identity(self.socket)
        if socket_file is not None and socket_file == self._podman_socket:
            raise EngineIsPodman(self.socket)
        if await self._activation.would_start_service():
            raise EngineStopped
        if self._session is None:
            connector = aiohttp.UnixConnector(self.socket, limit=0)
            self._session = aiohttp.ClientSession(
                "http://docker", connector=connector, timeout=aiohttp.ClientTimeout()
            )
        response = await self._session.request(method, path, params=query, json=body)
        if _PODMAN_HEADER in response.headers:
            response.close()
            self._podman_socket = socket_file
            raise EngineIsPodman(self.socket)
        if response.status < 400:
            return response
        async with response:
            raise EngineRefused(_message(await response.read()), response.status)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Turn errors of the socket into EngineUnreachable."""
        try:
            yield
        except TimeoutError as error:
            raise EngineUnreachable(self.socket, "no answer in time", Kind.SILENT) from error
        except aiohttp.ClientConnectorError as error:
            raise EngineUnreachable(self.socket, error.os_error.strerror or str(error.os_error)) from error
        except (aiohttp.ClientError, LineTooLong, OSError) as error:
            raise EngineUnreachable(self.socket, str(error) or type(error).__name__) from error


async def unless_missing[T](request: Awaitable[T]) -> T | None:
    """The response; None if the engine has no such object."""
    try:
        return await request
    except EngineRefused as error:
        if error.status == 404:
            return None
        raise


def _decoded[T](data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, ValueError) as error:
        raise EngineRefused(f"Docker's answer cannot be understood: {error}", 502) from error


def _message(data: bytes) -> str:
    """The text of an error: {"message": ...}, or plain text from old engines."""
    try:
        response = msgspec.json.decode(data)
    except msgspec.MsgspecError, ValueError:
        return data.decode(errors="replace").strip() or "Docker refused without a reason"
    return str(response.get("message", response)) if isinstance(response, dict) else str(response)
