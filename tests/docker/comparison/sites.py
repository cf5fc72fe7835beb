"""Where the questions are asked: an engine, a second one for peers, and a network driver."""

import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from lab import Container, Host, wait_until
from lab.engines import IMAGE
from lab.namespace import CommandFailed


@dataclass(frozen=True)
class Cli:
    """The command line of Docker or Podman on a host."""

    host: Host
    executable: str

    def __call__(self, *words: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = self.executable, *map(str, words)
        return self.host.run(*command, env=self.host.environment(), timeout=120, check=check)

    def start(self, name: str, *options: object) -> str:
        """Run a container that serves its name on port 80. Returns its ID."""
        server = f"echo {name} >/tmp/index.html; exec httpd -f -h /tmp"
        common = "--detach", "--name", name, "--stop-signal", "KILL", "--cap-add", "NET_RAW"
        return self("run", *common, *options, IMAGE, "sh", "-c", server).stdout.strip()

    def shell(self, container: str, script: str) -> str:
        """What a script prints in a container, on one line."""
        return " ".join(self("exec", container, "sh", "-c", script, check=False).stdout.split())

    def endpoint(self, container: str, network: str) -> Any:
        """What ``inspect`` shows of a container on a network."""
        return json.loads(self("inspect", container).stdout)[0]["NetworkSettings"]["Networks"][network]


@dataclass(frozen=True)
class Site:
    """Clients run ``here`` and peers ``there``; ``creator`` creates the networks. All sites share the
    hosts, so their names and subnets contain ``number``. ``outside``: a DNS server beyond the hosts, which
    runs in ``outside_client``.
    """

    title: str
    number: int
    driver: str
    here: Cli
    there: Cli
    creator: Cli
    outside: str
    outside_client: Container
    is_current_docker: bool = False

    @property
    def is_docker(self) -> bool:
        return self.here.executable.endswith("docker")

    def name(self, role: str) -> str:
        return f"{role}{self.number}"

    def prefix(self, subnet: int) -> str:
        """The first three bytes of one of the site's subnets, which are outside of the engines' pools."""
        return f"10.60.{self.number}{subnet}"

    def network(self, role: str, *options: object) -> str:
        """Create a network, and return its name when both engines have it."""
        name = self.name(role)
        self.creator("network", "create", "--driver", self.driver, *options, name)
        for cli in {self.here, self.there} - {self.creator}:
            wait_until(partial(self._has_same_subnet, cli, name), what=f"the network {name}")
        return name

    def _has_same_subnet(self, cli: Cli, network: str) -> bool:
        """When Docker's subnets are scarce, tulle replaces the creator's network by one with another."""
        if not self.is_docker:
            return bool(cli("network", "inspect", network))
        command = (
            "network",
            "inspect",
            "--format",
            "{{range .IPAM.Config}}{{println .Subnet}}{{end}}",
            network,
        )
        ours, theirs = (set(each(*command).stdout.split()) for each in (self.creator, cli))
        return not ours.isdisjoint(theirs)


def outcome(action: Callable[[], object]) -> str:
    """Whether the engine accepts a command."""
    try:
        action()
    except CommandFailed as error:
        print(error)
        return "refused"
    return "accepted"
