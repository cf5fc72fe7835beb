"""Runs the ``docker`` command and Compose, and has the types of their output.

tulle never parses a Compose file itself, but reads the output of ``docker compose config``.
"""

import os
import shutil
import subprocess
from collections.abc import Collection, Sequence
from functools import cache
from typing import Any

import msgspec

from tulle.errors import UserError
from tulle.resources.containers.compose_spec import MountSpec, ServiceSpec
from tulle.resources.labels import HOSTS, PROJECT, REPLICATED
from tulle.resources.port_forms import LABEL as PUBLISH

PLUGIN = "docker", "compose"
_PLACEMENT_LABELS = HOSTS, REPLICATED, PUBLISH
"""The labels that the daemon needs to decide where a service runs."""


def run(*words: str, check: bool = True, directory: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command without input. With ``check``, a failure raises UserError with its last line."""
    if shutil.which(words[0]) is None:
        raise UserError(f"the command {words[0]} is missing; install Docker with its Compose plugin")
    options: Any = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "errors": "replace"}
    if directory is not None:  # Compose files use the shell's variable, as in ${PWD}/data
        options |= {"cwd": directory, "env": os.environ | {"PWD": directory}}
    done = subprocess.run(words, check=False, **options)
    if check and done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise UserError(reason or f"{words[0]} has exited with status {done.returncode}")
    return done


def inspect[Found](kind: str, names: Sequence[str], shape: type[Found]) -> list[Found]:
    """The containers, images, networks or volumes with these names. Those that do not exist are left out."""
    if not names:
        return []
    done = run("docker", kind, "inspect", "--", *names, check=False)
    found = msgspec.json.decode(done.stdout.strip() or "[]")
    if len(found) < len(names):
        run("docker", "version")  # raises UserError if the cause is an engine that is down
    return [msgspec.convert(each, shape) for each in found]


def containers_of[Found](project: str, shape: type[Found]) -> list[Found]:
    """A project's containers on this host, running or not, except the containers of ``compose run``."""
    filters = f"--filter=label={PROJECT}={project}", "--filter=label=com.docker.compose.oneoff=False"
    return inspect("container", run("docker", "ps", "-aq", *filters).stdout.split(), shape)


def require_local_engine() -> None:
    """Raise UserError if ``docker`` uses a remote engine, because the daemon decides only for this host."""
    address = run("docker", "context", "inspect", "--format", "{{.Endpoints.docker.Host}}").stdout.strip()
    if not address.startswith("unix://"):
        raise UserError(
            f"docker uses the engine at {address}; run this command on that host, or unset DOCKER_HOST and"
            " run `docker context use default`"
        )


@cache
def compose_command() -> tuple[str, ...]:
    """The command that runs Compose 2 or later. Compose 1, which Debian 12 has, cannot print JSON."""
    problem = "is missing"
    for words in (PLUGIN, ("docker-compose",)):
        if shutil.which(words[0]) and not (done := run(*words, "version", "--short", check=False)).returncode:
            if not done.stdout.startswith("1."):
                return words
            problem = f"{done.stdout.strip()} is too old"
    raise UserError(
        f"Docker Compose {problem}; install version 2.26 or later, as in"
        " https://docs.docker.com/compose/install/linux/"
    )


class _State(msgspec.Struct, frozen=True, rename="pascal"):
    running: bool
    started_at: str

    @property
    def has_run(self) -> bool:
        return not self.started_at.startswith("0001-")  # Go's zero time


class _ContainerMount(msgspec.Struct, frozen=True, rename="pascal"):
    type: str
    destination: str
    source: str = ""
    name: str = ""
    writable: bool = msgspec.field(name="RW", default=True)


class Process(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The variables and the command in the ``Config`` of a container or an image."""

    env: list[str] | None = None
    cmd: list[str] | None = None


class _Config(Process, frozen=True, rename="pascal"):
    image: str
    labels: dict[str, str] | None = None


class _RestartPolicy(msgspec.Struct, frozen=True, rename="pascal"):
    name: str = ""


class _PortBinding(msgspec.Struct, frozen=True, rename="pascal"):
    host_port: str = ""


class _HostConfig(msgspec.Struct, frozen=True, rename="pascal"):
    restart_policy: _RestartPolicy = _RestartPolicy()
    port_bindings: dict[str, list[_PortBinding] | None] | None = None


class Container(msgspec.Struct, frozen=True, rename="pascal"):
    """A part of ``docker inspect``."""

    id: str
    name: str
    image: str
    state: _State
    config: _Config
    mounts: list[_ContainerMount] = []
    host_config: _HostConfig = _HostConfig()

    @property
    def shown(self) -> str:
        return self.name.lstrip("/")

    @property
    def host_ports(self) -> set[str]:
        """The host's fixed ports from ``ports:``."""
        bindings = (self.host_config.port_bindings or {}).values()
        return {each.host_port for listed in bindings for each in listed or () if each.host_port}

    def label(self, key: str) -> str:
        return (self.config.labels or {}).get(key, "")


class DockerVolume(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    mountpoint: str = ""
    driver: str = ""
    options: dict[str, str] | None = None
    labels: dict[str, str] | None = None


class _Mount(msgspec.Struct, frozen=True):
    type: str
    target: str = ""
    source: str = ""
    read_only: bool = False


class _Dependency(msgspec.Struct, frozen=True):
    condition: str = ""
    required: bool = True

    @property
    def is_job(self) -> bool:
        return self.condition == "service_completed_successfully"


class _Deploy(msgspec.Struct, frozen=True):
    replicas: int = 1


class _Reference(msgspec.Struct, frozen=True):
    """A service's use of a secret or config."""

    source: str


class ComposeService(msgspec.Struct, frozen=True):
    image: str = ""
    labels: dict[str, str] = {}
    environment: dict[str, str | None] = {}
    command: list[str] | None = None
    volumes: list[_Mount] = []
    volumes_from: list[str] = []
    secrets: list[_Reference] = []
    configs: list[_Reference] = []
    depends_on: dict[str, _Dependency] = {}
    networks: dict[str, object] = {}
    network_mode: str = ""
    ipc: str = ""
    pid: str = ""
    scale: int = 1
    deploy: _Deploy = _Deploy()

    @property
    def process(self) -> Process:
        variables = [f"{name}={value}" for name, value in self.environment.items() if value is not None]
        return Process(env=variables, cmd=self.command)

    @property
    def is_scaled_to_zero(self) -> bool:
        return 0 in (self.scale, self.deploy.replicas)


class _Volume(msgspec.Struct, frozen=True):
    name: str
    driver: str = ""
    driver_opts: dict[str, str] = {}


class _Network(msgspec.Struct, frozen=True):
    name: str = ""
    driver: str = ""
    external: bool = False


class _File(msgspec.Struct, frozen=True):
    """A secret or config. ``file`` is empty if it comes from a variable, or from the Compose file itself."""

    file: str = ""


class Project(msgspec.Struct, frozen=True):
    """The output of ``docker compose config``, without what tulle does not need."""

    name: str
    services: dict[str, ComposeService] = {}
    volumes: dict[str, _Volume] = {}
    networks: dict[str, _Network] = {}
    secrets: dict[str, _File] = {}
    configs: dict[str, _File] = {}

    @classmethod
    def parse(cls, config: str) -> Project:
        try:
            # Compose doubles each dollar sign, so that its output is a valid Compose file.
            return msgspec.json.decode(config.replace("$$", "$"), type=cls)
        except msgspec.MsgspecError as error:
            raise UserError(f"cannot read the output of `docker compose config`: {error}") from None

    def specs(self) -> list[ServiceSpec]:
        """The services as the daemon needs them. An existing volume takes precedence over its definition."""
        names = [volume.name for volume in self.volumes.values()]
        existing = {volume.name: volume for volume in inspect("volume", names, DockerVolume)}
        return [
            ServiceSpec(
                name=name,
                image=service.image,
                labels={key: value for key, value in service.labels.items() if key in _PLACEMENT_LABELS},
                mounts=[
                    self._mount(each, existing) for each in service.volumes if each.type in ("volume", "bind")
                ],
                attached_to=_attached_to(service),
                jobs=[job for job, dependency in service.depends_on.items() if dependency.is_job],
            )
            for name, service in self.services.items()
        ]

    def sidecars(self, services: Collection[str]) -> set[str]:
        """The services that share these services' namespaces or volumes, even indirectly."""
        direct = {name for name, each in self.services.items() if set(_attached_to(each)) & set(services)}
        return direct | self.sidecars(direct) if direct else direct

    def external_networks(self, service: str) -> list[str]:
        used = (self.networks.get(key, _Network()) for key in self.services[service].networks)
        return [network.name for network in used if network.external]

    def file_mounts(self, service: str) -> list[MountSpec]:
        """The files of a service's secrets and configs, which Compose mounts read-only. Without targets."""
        defined = self.services[service]
        used = [self.secrets.get(each.source, _File()) for each in defined.secrets]
        used += [self.configs.get(each.source, _File()) for each in defined.configs]
        return [MountSpec(target="", source=each.file, read_only=True) for each in used if each.file]

    def _mount(self, mount: _Mount, existing: dict[str, DockerVolume]) -> MountSpec:
        if mount.type == "bind" or not mount.source:  # a volume without a source is anonymous
            return MountSpec(target=mount.target, source=mount.source, read_only=mount.read_only)
        # ``source`` is the volume's key in the Compose file, and ``defined.name`` its name in Docker.
        defined = self.volumes.get(mount.source, _Volume(mount.source))
        volume = existing.get(defined.name) or DockerVolume(
            defined.name, driver=defined.driver, options=defined.driver_opts
        )
        return MountSpec(
            target=mount.target,
            source=volume.mountpoint,
            volume=volume.name,
            read_only=mount.read_only,
            driver=volume.driver,
            options=volume.options or {},
        )


def _attached_to(service: ComposeService) -> list[str]:
    """The other services whose namespaces or volumes a service shares."""
    modes = service.network_mode, service.ipc, service.pid
    names = [mode.removeprefix("service:") for mode in modes if mode.startswith("service:")]
    return names + [
        entry.partition(":")[0] for entry in service.volumes_from if not entry.startswith("container:")
    ]
