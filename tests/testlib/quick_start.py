"""The Compose project of docs/getting-started.md, for the tests that run it as it is written there."""

import re
from pathlib import Path

_TEXT = (Path(__file__).parents[2] / "docs" / "getting-started.md").read_text()
(COMPOSE_FILE,) = re.findall(r"^```yaml\n(.*?)^```", _TEXT, re.MULTILINE | re.DOTALL)


def command(start: str) -> str:
    """The page's only command that begins with this text, without its prompt."""
    (found,) = re.findall(rf"^root@h\d# ({re.escape(start)}.*)", _TEXT, re.MULTILINE)
    return str(found)


def plain_up(service: str) -> str:
    """The plain Compose command that has the effect of the page's command for this service."""
    return command(f"tulle project up {service}").replace("tulle project up", "docker compose up -d")
