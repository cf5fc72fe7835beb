"""A Docker host with what a small Compose project creates, on a tulle network or on a bridge."""

from bench.load import PORT
from bench.previous import previous_engine
from bench.swarm import DockerContainer
from lab.engines import Engine
from lab.lab import Lab

DRIVERS = "tulle", "bridge"
_BRIDGE_FILTERS = "net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"


class Project:
    """``web`` has ``ports:``. On tulle, ``db`` has an allow rule, like the README's database.

    The host begins without ``br_netfilter``, like a stock Debian.
    """

    def __init__(self, lab: Lab, driver: str, is_previous_release: bool = False) -> None:
        self._engine = engine = previous_engine(lab) if is_previous_release else Engine(lab)
        self.host = engine.host
        self.host.run("sysctl", "-qw", *(f"{setting}=0" for setting in _BRIDGE_FILTERS))
        engine.start()
        if driver == "tulle":
            self.host.launch()
            engine.wait_network()
        engine.docker("network", "create", "--driver", driver, "shop")
        self.db = DockerContainer(engine, "db", "shop", ["--label", "tulle.allow=web"])
        self.web = DockerContainer(engine, "web", "shop", ["--publish", f"{PORT}:{PORT}"])
        self.web.run("ping", "-c1", "-w50", self.db.address)  # until the allow rule applies

    def add_bystander(self, port: int) -> tuple[DockerContainer, DockerContainer]:
        """Start another project on a Docker bridge. Returns its client with ``ports:``, and its server."""
        self._engine.docker("network", "create", "bystander")
        web = DockerContainer(self._engine, "bystander-web", "bystander", ["--publish", f"{port}:{port}"])
        return web, DockerContainer(self._engine, "bystander-db", "bystander")
