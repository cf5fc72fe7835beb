"""One Debian root with all applications. Containers mount its /usr, so the image has only a few megabytes."""

import functools
import json
from pathlib import Path

from lab import run
from lab.conda import conda_prefix
from lab.debian import REPOSITORY
from lab.engines import Engine

PACKAGES = (
    "adminer",
    "avahi-daemon",
    "avahi-utils",
    "default-jre-headless",
    "libjgroups-java",
    "mariadb-server",
    "nats-server",
    "php-cli",
    "php-pgsql",
    "postgresql",
    "prometheus-alertmanager",
    "rabbitmq-server",
    "redis-server",
)
_EMPTIED = "usr", "dev", "var/cache", "var/lib/apt", "var/lib/dpkg", "var/lib/mysql", "var/lib/postgresql"


@functools.cache
def _fetched(script: str, *arguments: str) -> Path:
    return Path(run([REPOSITORY / "scripts" / script, *arguments], timeout=900).stdout.strip())


def _root() -> Path:
    return _fetched("debian-root", "trixie", *PACKAGES)


def volumes() -> list[str]:
    """What each container of the image needs."""
    return [
        f"{_root()}/usr:/usr:ro",
        f"{conda_prefix('consul', '1.7')}:/opt/consul:ro",
        f"{Path(__file__).parent}:/opt/tests:ro",
    ]


def import_image(engine: Engine, name: str, script: str = "") -> None:
    """``script``: the image's default command."""
    archive = engine.host.lab.directory / "applications.tar"
    if not archive.exists():
        run(["tar", "-cf", archive, "-C", _root(), *(f"--exclude=./{path}/*" for path in _EMPTIED), "."])
    engine.docker("import", "--change", f"CMD {json.dumps(['sh', '-ec', script])}", archive, name)


def compose(engine: Engine, directory: Path, *arguments: str) -> None:
    command = _fetched("docker-compose"), "--project-directory", directory, *arguments
    engine.host.run(*command, env=engine.host.environment())
