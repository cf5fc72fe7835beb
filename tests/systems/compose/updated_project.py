"""A Compose project whose services are updated while they serve."""

import json

from lab import wait_until
from lab.engines import IMAGE, Engine

SERVER = "echo $$VERSION >/tmp/index.html; exec httpd -f -h /tmp"
COMMON = {"image": IMAGE, "stop_signal": "SIGKILL"}


class Project:
    """A Compose file whose ``services`` the test changes."""

    def __init__(self, program: str, name: str, services: dict[str, dict[str, object]]) -> None:
        self.program, self.name, self.services = program, name, services
        self.network = f"{name}_default"

    def compose(self, engine: Engine, *words: str) -> str:
        text = json.dumps({"services": self.services, "networks": {"default": {"driver": "tulle"}}})
        command = self.program, "--project-name", self.name, "--file", "-", *words
        return engine.host.run(*command, text=text, env=engine.host.environment(), timeout=120).stdout

    def address(self, engine: Engine, service: str, replica: int = 1) -> str:
        networks = engine.inspect(f"{self.name}-{service}-{replica}")["NetworkSettings"]["Networks"]
        return str(networks[self.network]["IPAddress"])

    def known_address(self, engine: Engine, service: str, replica: int = 1) -> str:
        """The address, once the daemon has seen the container. Until then, it can have no successor."""
        name = f"{self.name}-{service}-{replica}.{self.network}"
        wait_until(lambda: engine.host.knows(name), what=name)
        return self.address(engine, service, replica)


def server(version: object, **settings: object) -> dict[str, object]:
    return {**COMMON, "command": ["sh", "-c", SERVER], "environment": {"VERSION": str(version)}, **settings}
