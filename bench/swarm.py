"""Docker engines that are managers of one swarm and also run tulle, and their containers."""

from collections.abc import Sequence
from pathlib import Path

from lab.engines import Engine, swarm_managers
from lab.lab import Lab
from lab.namespace import Namespace

NETWORKS = {"tulle": "tulle", "rival": "bench-overlay"}
"""Both exist on every engine, and neither is encrypted."""


class DockerContainer(Namespace):
    """Commands run in the container's network namespace, with the machine's files."""

    def __init__(self, engine: Engine, name: str, network: str, options: Sequence[str] = ()) -> None:
        super().__init__(name)
        self.engine = engine
        engine.run(name, options=["--network", network, *options])
        engine.host.lab.at_end(self.end)
        self._pid = engine.pid(name)
        self.address: str = engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"]

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self._pid}/ns/net")


def swarm_with_tulle(lab: Lab, managers: int) -> list[Engine]:
    engines = swarm_managers(lab, managers)
    engines[0].docker("network", "create", "--driver", "overlay", "--attachable", NETWORKS["rival"])
    return engines
