"""A shape that runs with one network driver, on one or more engines."""

import json
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from lab.engines import Engine
from lab.namespace import Namespace
from systems.compose_files.document import Section
from systems.compose_files.stand_ins import jobs, runnable


class ServiceContainer(Namespace):
    """A running container, and its network namespace."""

    def __init__(self, engine: Engine, container_id: str) -> None:
        details = engine.inspect(container_id)
        super().__init__(details["Name"].removeprefix("/"))
        self.host = engine.host
        self.service: str = details["Config"]["Labels"]["com.docker.compose.service"]
        self.process = Path(f"/proc/{details['State']['Pid']}")
        self.networks: Section = details["NetworkSettings"]["Networks"]
        self.ports: Section = details["NetworkSettings"]["Ports"]
        self.extra_hosts = [entry.partition(":")[0] for entry in details["HostConfig"]["ExtraHosts"] or ()]

    @property
    def path(self) -> Path:
        return self.process / "ns/net"


class Project:
    """``placement``: the services of each engine. ``compose``: the executable."""

    def __init__(
        self, compose: str, name: str, shape: Section, driver: str, placement: Mapping[Engine, Sequence[str]]
    ) -> None:
        self.shape, self.placement = shape, placement
        self._compose, self._name, self._driver = compose, name, driver
        self.external = {
            network.get("name", key): key
            for key, network in shape["networks"].items()
            if network.get("external")
        }
        """The networks that Compose does not create, with their keys in the file."""

    def up(self) -> None:
        """Raises CommandFailed."""
        first = next(iter(self.placement))
        for name, key in self.external.items():
            first.docker("network", "create", "--driver", self._driver, *self._subnet_option(key), name)
        for engine, services in self.placement.items():
            for network in project_networks(first):  # people type slower than gossip travels
                engine.wait_network(network)
            selection = ["--no-deps", *services] if len(self.placement) > 1 else []
            self._run(engine, "up", "--detach", *selection)

    def down(self) -> None:
        for engine in self.placement:
            self._run(engine, "down", "--volumes", check=False)  # it fails too if Compose refuses the file
            shutil.rmtree(engine.host.directory / "projects" / self._name)

    def containers(self) -> list[ServiceContainer]:
        running = [
            ServiceContainer(engine, summary["Id"])
            for engine in self.placement
            for summary in engine.api("GET", "/containers/json")[1]
        ]
        return [container for container in running if container.service not in jobs(self.shape)]

    def _subnet_option(self, key: str) -> list[str]:
        """An external network must contain the file's fixed addresses."""
        for service in self.shape["services"].values():
            if address := service.get("networks", {}).get(key, {}).get("ipv4_address"):
                return ["--subnet", f"{address.rpartition('.')[0]}.0/24"]
        return []

    def _run(self, engine: Engine, *words: str, check: bool = True) -> None:
        (directory := engine.host.directory / "projects" / self._name / "project").mkdir(
            parents=True, exist_ok=True
        )
        command = (
            self._compose,
            "--project-name",
            self._name,
            f"--project-directory={directory}",
            "--file",
            "-",
            *words,
        )
        environment = engine.host.environment() | {"LAB_HOST": str(engine.host.address)}
        file = json.dumps(runnable(self.shape, self._driver))
        engine.host.run(*command, text=file, env=environment, check=check, timeout=300)


def project_networks(engine: Engine) -> set[str]:
    names = {network["Name"] for network in engine.api("GET", "/networks")[1]}
    return names - {"bridge", "host", "none", "tulle", "docker_gwbridge"}
