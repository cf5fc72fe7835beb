"""How long a service is down in ``tulle project move``, against ``tar`` over SSH by hand.

Both variants move a volume with random data between two Debian hosts with systemd. A time lasts from the
service's exit on the source to its start on the target, by the engines' records on this machine's clock.
"""

import json
import shlex
import statistics
from datetime import datetime
from functools import partial

from bench.effort import effort
from bench.interleave import in_turns, median_ratio
from lab import Lab, Mode
from lab.debian import Debian
from lab.engine_image import image_archive
from systems.install.packages import build_package
from systems.stack.cluster import cluster_with_images

MEGABYTES, FILE_MEGABYTES = effort(2000, 40), 20
ROUNDS = effort(3, 1)
_DATA = "/var/lib/docker/volumes/shop_data/_data"
_SERVICE = {"image": "idle", "command": "sleep infinity", "stop_signal": "SIGKILL", "volumes": ["data:/data"]}
_FILE = {"services": {"db": _SERVICE}, "volumes": {"data": {}}, "networks": {"default": {"driver": "tulle"}}}


def run() -> dict[str, float]:
    package = build_package()
    with Lab(mode=Mode.README) as lab:
        source, target = hosts = cluster_with_images(lab, 2, package, {"idle": (image_archive(), "")})
        for host in hosts:
            host.sh(f"mkdir ~/shop; echo {shlex.quote(json.dumps(_FILE))} >~/shop/compose.yaml")
        source.sh("cd ~/shop; tulle project up")
        for number in range(MEGABYTES // FILE_MEGABYTES):
            source.sh(f"head -c {FILE_MEGABYTES}MB /dev/urandom >{_DATA}/{number}")
        ssh = f"ssh root@{target.address}"
        commands = {
            "tulle": f"tulle project move shop db root@{target.address} --yes",
            "by hand": f"{ssh} 'cd shop; docker compose create'; docker compose stop;"
            f" tar -cC {_DATA} . | {ssh} tar -xC {_DATA};"
            f" {ssh} 'cd shop; tulle project claim shop db; docker compose up -d'",
        }
        seconds = in_turns(
            {name: partial(_downtime, source, target, each) for name, each in commands.items()}, ROUNDS
        )
    return {
        "megabytes": MEGABYTES,
        "seconds": round(statistics.median(seconds["tulle"]), 1),
        "ratio": median_ratio(seconds["tulle"], seconds["by hand"]),
    }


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
