"""A Compose project on the lab's hosts."""

import subprocess
from pathlib import Path

import pytest

from lab import wait_until
from lab.engines import IMAGE, Engine

FILE = """
services:
  db:
    image: {image}
    command: sh -c 'echo {project} >/tmp/name && exec httpd -f -p 80 -h /tmp'
    stop_signal: SIGKILL
    networks: {{default: {{aliases: [database]}}}}
  web: {{image: "{image}", command: sleep 1000, stop_signal: SIGKILL}}
networks:
  default: {{driver: tulle, {settings}}}
"""


def compose(program: str, engine: Engine, project: str, text: str, *words: str) -> None:
    """Run a command with the Compose file ``text``. CommandFailed if it fails."""
    command = program, "--project-name", project, "--file", "-", *words
    engine.host.run(*command, text=text, env=engine.host.environment(), timeout=120)


class Project:
    """A Compose file on all hosts. ``settings`` are those of its network."""

    def __init__(self, program: str, name: str, settings: str) -> None:
        self.program, self.name, self.settings = program, name, settings
        self.network = f"{name}_default"

    def compose(self, engine: Engine, *words: str) -> None:
        """Run a command. CommandFailed if it fails."""
        text = FILE.format(image=IMAGE, project=self.name, settings=self.settings)
        compose(self.program, engine, self.name, text, *words)

    def start(self, first: Engine, second: Engine) -> None:
        self.compose(first, "up", "--detach", "db")
        second.wait_network(self.network)
        self.compose(second, "up", "--detach", "web")

    def read(self, engine: Engine, server: str = "db") -> str:
        """What ``web`` gets from a server, as soon as that answers."""
        command = ("timeout", "5", "wget", "-qO-", f"http://{server}/name")
        return wait_until(lambda: engine.inside(f"{self.name}-web-1", *command), what=f"{server} answers")


@pytest.fixture(scope="module")
def program() -> str:
    script = Path(__file__).parents[3] / "scripts" / "docker-compose"
    return subprocess.run([script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
