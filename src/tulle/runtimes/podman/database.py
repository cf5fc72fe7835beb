"""Reads containers from Podman's files: `podman inspect` would wait for a container that is being connected.

``Container.Inspect`` needs the lock that ``NetworkConnect`` holds while it calls the plugin (Podman 5.8's
libpod). SQLite is Podman's default database since 4.8, but an existing Bolt database stays in use. Everything
here is blocking, only reads, and raises one of ``READ_ERRORS``.
"""

import json
import sqlite3
from base64 import b64encode
from collections.abc import Iterable
from contextlib import closing
from ipaddress import IPv4Interface
from pathlib import Path

import msgspec

from tulle.host.system.paths import path_exists
from tulle.runtimes.podman import bolt
from tulle.runtimes.podman.storage import Storage

READ_ERRORS = (OSError, ValueError, RecursionError, sqlite3.Error, msgspec.MsgspecError)
RUNNING, PAUSED, STOPPING = 3, 5, 8
"""Values of ``State.state``."""
_TIMEOUT = 5.0
"""Seconds to wait while Podman writes."""
_SQLITE, _BOLT = "db.sql", "bolt_state.db"

Networks = dict[str, list[str]]
"""A container's aliases on each of its networks, by network name."""


class HealthCheck(msgspec.Struct, frozen=True, rename="pascal"):
    """``interval`` is 0 if the check only runs on demand."""

    test: list[str] | None = None
    interval: int = 0


class Volume(msgspec.Struct, frozen=True):
    name: str = msgspec.field(name="volumeName", default="")
    destination: str = msgspec.field(name="dest", default="")
    options: list[str] | None = None


class Mount(msgspec.Struct, frozen=True):
    type: str = ""
    source: str = ""
    destination: str = ""
    options: list[str] | None = None


class PortMapping(msgspec.Struct, frozen=True):
    """One ``-p``. ``range`` counts the ports from ``container_port`` on. ``protocol`` may be "tcp,udp"."""

    container_port: int = 0
    host_ip: str = ""
    protocol: str = ""
    range: int = 1


class Process(msgspec.Struct, frozen=True):
    args: list[str] | None = None
    env: list[str] | None = None


class Spec(msgspec.Struct, frozen=True):
    """The OCI runtime specification. Its mounts include Podman's own."""

    mounts: list[Mount] | None = None
    process: Process = Process()
    hostname: str = ""


class Config(msgspec.Struct, frozen=True):
    """The immutable configuration of a container.

    ``is_infra``: it is the infra container of its ``pod``, and has the pod's network. ``network_of``: the ID
    of the container whose network namespace it uses; "" if it has its own. ``init_type`` is "" unless it is
    an init container of its pod.
    """

    id: str = ""
    name: str = ""
    labels: dict[str, str] | None = None
    image_id: str = msgspec.field(name="rootfsImageID", default="")
    image: str = msgspec.field(name="rootfsImageName", default="")
    pod: str = ""
    is_infra: bool = msgspec.field(name="pause", default=False)
    init_type: str = msgspec.field(name="init_container_type", default="")
    network_of: str = msgspec.field(name="netNsCtr", default="")
    volumes: list[Volume] | None = msgspec.field(name="namedVolumes", default=None)
    user_volumes: list[str] | None = msgspec.field(name="userVolumes", default=None)
    spec: Spec = Spec()
    exposed_ports: dict[int, object] | None = msgspec.field(name="exposedPorts", default=None)
    port_mappings: list[PortMapping] | None = msgspec.field(name="newPortMappings", default=None)
    healthcheck: HealthCheck | None = None
    health_log: str | None = msgspec.field(name="healthLogDestination", default=None)
    restart_policy: str = ""
    restart_retries: int = 0


class VolumeConfig(msgspec.Struct, frozen=True):
    """``mount_point`` is the volume's directory on the host."""

    driver: str = msgspec.field(name="volumeDriver", default="")
    mount_point: str = msgspec.field(name="mountPoint", default="")
    options: dict[str, str] | None = msgspec.field(name="volumeOptions", default=None)


class _Subnet(msgspec.Struct, frozen=True):
    ipnet: str = ""


class _Interface(msgspec.Struct, frozen=True):
    subnets: list[_Subnet] | None = None


class _NetworkStatus(msgspec.Struct, frozen=True):
    """A plugin's response, which Podman keeps until it has called the plugin's teardown."""

    interfaces: dict[str, _Interface] | None = None


class State(msgspec.Struct, frozen=True):
    """The run state of a container, with the fields of Podman's database that tulle reads."""

    state: int = 0
    pid: int = 0
    run_directory: str = msgspec.field(name="runDir", default="")
    networks: dict[str, _NetworkStatus] | None = msgspec.field(name="networkStatus", default=None)
    started_at: str = msgspec.field(name="startedTime", default="")
    exit_code: int = msgspec.field(name="exitCode", default=0)
    exited_by_itself: bool = msgspec.field(name="restartPolicyMatch", default=False)
    stopped_by_user: bool = msgspec.field(name="stoppedByUser", default=False)
    restart_count: int = msgspec.field(name="restartCount", default=0)
    error: str = ""

    @property
    def runs(self) -> bool:
        return self.state in (RUNNING, PAUSED, STOPPING)

    @property
    def has_run(self) -> bool:
        """Before the first start, Podman stores Go's zero time."""
        return self.started_at != "" and not self.started_at.startswith("0001-")

    def has_any(self, addresses: Iterable[IPv4Interface]) -> bool:
        """Whether Podman has stored any of these addresses for the container."""
        stored = {
            subnet.ipnet
            for network in (self.networks or {}).values()
            for interface in (network.interfaces or {}).values()
            for subnet in interface.subnets or ()
        }
        return not stored.isdisjoint(map(str, addresses))


class _NetworkOptions(msgspec.Struct):
    name: str = ""
    aliases: list[str] | None = None


class _Networks(msgspec.Struct, rename="camel"):
    """The networks in a container's configuration: ``new_networks`` before Podman 6, and ``ordered_networks``
    since (``ContainerNetworkConfig`` in its libpod/container_config.go)."""

    new_networks: dict[str, _NetworkOptions] | None = None
    ordered_networks: list[_NetworkOptions] | None = None


class _Pod(msgspec.Struct):
    labels: dict[str, str] | None = None


class _HealthLog(msgspec.Struct, rename="pascal"):
    status: str = ""


class Database:
    """A read-only view of the containers and images in one Podman storage, whether it uses SQLite or Bolt."""

    def __init__(self, storage: Storage) -> None:
        self.storage = storage

    def version(self) -> list[tuple[Path, int]]:
        """A value that changes whenever Podman writes: the database files with their modification times."""
        files = self._files(_SQLITE) + self._files(f"{_SQLITE}-wal") + self._files(_BOLT)
        return [(file, file.stat().st_mtime_ns) for file in files]

    def config(self, container_id: str) -> Config | None:
        """None if there is no such container."""
        text = self._value("ContainerConfig", container_id, bucket=b"ctr", field=b"config")
        return None if text is None else msgspec.json.decode(text, type=Config)

    def state(self, container_id: str) -> State | None:
        """None if there is no such container."""
        text = self._value("ContainerState", container_id, bucket=b"ctr", field=b"state")
        return None if text is None else msgspec.json.decode(text, type=State)

    def volume(self, name: str) -> VolumeConfig | None:
        """None if there is no such volume."""
        text = self._value("VolumeConfig", name, bucket=b"vol", field=b"config", column="Name")
        return None if text is None else msgspec.json.decode(text, type=VolumeConfig)

    def networks_of(self, container_id: str) -> Networks | None:
        """None if the container has no list of networks, as on Podman 3's default network."""
        for (text,) in self._query("SELECT JSON FROM ContainerConfig WHERE ID = ?", container_id):
            return _sqlite_networks(text)
        for file in self._files(_BOLT):
            items = bolt.read_bucket(file, (b"ctr", container_id.encode(), b"networks"), _TIMEOUT)
            if items is not None:
                return _bolt_networks(items)
        return None

    def pod_labels(self, pod_id: str) -> dict[str, str]:
        text = self._value("PodConfig", pod_id, bucket=b"pod", field=b"config")
        if text is None:
            raise FileNotFoundError(f"the pod {pod_id[:12]} is not in {self.storage.graph_root}")
        return msgspec.json.decode(text, type=_Pod).labels or {}

    def containers(self) -> list[tuple[Config, State, Networks]]:
        """All containers, running or not."""
        query = (
            "SELECT ContainerConfig.JSON, ContainerState.JSON FROM ContainerConfig"
            " JOIN ContainerState USING (ID)"
        )
        rows = [(config, state, _sqlite_networks(config)) for config, state in self._query(query)]
        for file in self._files(_BOLT):
            buckets = bolt.read_buckets(file, b"ctr", (b"config", b"state"), b"networks", _TIMEOUT)
            rows += [(config, state, _bolt_networks(items)) for (config, state), items in buckets]
        return [
            (msgspec.json.decode(config, type=Config), msgspec.json.decode(state, type=State), networks)
            for config, state, networks in rows
        ]

    def image_labels(self, image_id: str) -> list[tuple[str, str]]:
        """A superset of an image's labels: every key with a string value, at any depth of its configuration.

        Reading only "Labels" would miss some. The image's author chooses the form of the JSON, and Podman
        also accepts "labels", and keys that occur twice.
        """
        found: list[tuple[str, str]] = []

        def note(pairs: list[tuple[str, object]]) -> None:
            """The parser calls this for each JSON object. A null counts as an empty string."""
            found.extend((key, value or "") for key, value in pairs if isinstance(value, str | None))

        # The configuration's file name is "=" and the image's digest in Base64.
        name = b64encode(f"sha256:{image_id}".encode()).decode()
        for store in self.storage.images:
            for file in store.glob(f"*-images/{image_id}/={name}"):
                json.loads(file.read_bytes().decode(errors="replace"), object_pairs_hook=note)
                return found
        raise FileNotFoundError(f"the image {image_id[:12]} is not in {self.storage.graph_root}")

    def _files(self, name: str) -> list[Path]:
        return [file for directory in self.storage.databases if path_exists(file := directory / name)]

    def _query(self, query: str, *parameters: str) -> list[tuple[bytes, ...]]:
        rows = []
        for file in self._files(_SQLITE):
            with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", timeout=_TIMEOUT, uri=True)) as database:
                database.text_factory = bytes
                rows += database.execute(query, parameters).fetchall()
        return rows

    def _value(self, table: str, key: str, bucket: bytes, field: bytes, column: str = "ID") -> bytes | None:
        """An object's JSON: from ``table`` in SQLite, or else from ``bucket``/``key``/``field`` in Bolt."""
        for (text,) in self._query(f"SELECT JSON FROM {table} WHERE {column} = ?", key):
            return text
        values = (
            bolt.read_value(file, (bucket, key.encode(), field), _TIMEOUT) for file in self._files(_BOLT)
        )
        return next(filter(None, values), None)


def _sqlite_networks(config: bytes) -> Networks:
    stored = msgspec.json.decode(config, type=_Networks)
    if stored.ordered_networks:
        return {options.name: options.aliases or [] for options in stored.ordered_networks}
    return {name: options.aliases or [] for name, options in (stored.new_networks or {}).items()}


def _bolt_networks(items: dict[bytes, bytes]) -> Networks:
    networks = {}
    for name, value in items.items():
        options = value if value.startswith(b"{") else b"{}"  # Podman 3 stores the container's id instead
        networks[name.decode()] = msgspec.json.decode(options, type=_NetworkOptions).aliases or []
    return networks


def health_status(config: Config, state: State) -> str:
    """The last result of a container's health check: "healthy", "unhealthy" or "starting"."""
    file = Path(state.run_directory).parent / "healthcheck.log"
    if config.health_log and config.health_log.startswith("/"):
        file = Path(config.health_log, f"{config.id}-healthcheck.log")
    if not state.run_directory or not path_exists(file):
        return "starting"
    return msgspec.json.decode(file.read_bytes(), type=_HealthLog).status or "starting"
