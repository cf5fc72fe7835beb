"""The Compose project "shop" on two Debian hosts with systemd, and the downtime of its ``db`` in a move."""

import json
import shlex
from collections.abc import Iterable
from datetime import datetime
from functools import partial

from bench.interleave import in_turns
from lab import Lab
from lab.debian import Debian
from lab.engine_image import image_archive
from systems.install.packages import build_package
from systems.stack.cluster import cluster_with_images

_DATA = "/var/lib/docker/volumes/shop_db/_data"
_SERVICE = {"image": "idle", "command": "sleep infinity", "stop_signal": "SIGKILL"}


def cluster(lab: Lab) -> list[Debian]:
    return cluster_with_images(lab, 2, build_package(), {"idle": (image_archive(), "")})


def write_project(hosts: Iterable[Debian], count: int) -> None:
    """Of its ``count`` services, ``db`` and every fourth after it have a volume."""
    names = ["db", *(f"web{number}" for number in range(1, count))]
    volumes: dict[str, object] = {name: {} for name in names[::4]}
    services = {name: _SERVICE | {"volumes": [f"{name}:/data"] if name in volumes else []} for name in names}
    file = json.dumps(
        {"services": services, "volumes": volumes, "networks": {"default": {"driver": "tulle"}}}
    )
    for host in hosts:
        host.sh(f"mkdir -p ~/shop; echo {shlex.quote(file)} >~/shop/compose.yaml")


def fill(host: Debian, files: int, file_bytes: int) -> None:
    """Write random data into the volume of ``db``."""
    host.sh(f"cd {_DATA}; head -c {files * file_bytes} /dev/urandom | split -b {file_bytes} -d -a 6")


def downtimes(source: Debian, target: Debian, rounds: int) -> tuple[list[float], list[float]]:
    """The seconds of each round with ``tulle project move``, and with ``tar`` over SSH by hand.

    A time lasts from the service's exit on the source to its start on the target, by the engines' records on
    this machine's clock.
    """
    ssh = f"ssh root@{target.address}"
    commands = {
        "tulle": f"tulle project move shop db root@{target.address} --yes",
        "by hand": f"{ssh} 'cd shop; docker compose create db'; docker compose stop db;"
        f" tar -cC {_DATA} . | {ssh} tar -xC {_DATA};"
        f" {ssh} 'cd shop; tulle project claim shop db; docker compose up -d db'",
    }
    found = in_turns(
        {name: partial(_downtime, source, target, each) for name, each in commands.items()}, rounds
    )
    return found["tulle"], found["by hand"]


def _downtime(source: Debian, target: Debian, command: str) -> float:
    """Afterwards, the source has the service again, and the target nothing."""
    since = source.sh("sync; date +%s.%N").stdout.strip()
    source.sh(f"cd ~/shop; {command}", timeout=900)
    period = f"--since {since} --until $(date +%s.%N)"
    events = f"docker events {period} --filter event=die --format '{{{{.TimeNano}}}}'"
    stopped = int(source.sh(events).stdout.split()[0]) / 1e9
    started = target.sh("docker inspect --format '{{.State.StartedAt}}' shop-db-1").stdout.strip()
    target.sh("cd ~/shop; docker compose down --volumes")
    source.sh("cd ~/shop; tulle project claim shop db; tulle project up")
    return datetime.fromisoformat(started).timestamp() - stopped
