"""From the Debian package to a ping by name between containers on two hosts.

Run as root: ``python -m bench install``. The hosts are fresh Debian 12 systems without internet, in
namespaces of this machine. The clock starts when the first has the package file and may log in to the second.
The README's commands follow: ``apt install``, ``tulle init`` and ``tulle host add``. The clock stops when a
container on the second host has a reply from a container on the first, by its DNS name.
"""

import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from install.two_hosts import SSH, can_log_in
from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian

ROUNDS = 3
SETTLE, STATUS_RUNS = 3.0, 11
PING = "ip netns exec client ping -c 1 -W 1 web"


def run() -> dict[str, Any]:
    """The size of the package, and the median seconds until the ping and of one ``tulle status``."""
    build = [REPOSITORY / "scripts" / "build-deb"]
    printed = subprocess.run(build, check=True, text=True, stdout=subprocess.PIPE).stdout
    package = REPOSITORY / printed.splitlines()[-1].partition(":")[0]
    rounds = [_install(package) for _ in range(ROUNDS)]
    return {
        "package_mb": package.stat().st_size / 1e6,
        "encrypted": True,
        "releases": {"Debian 12": {name: median(found[name] for found in rounds) for name in rounds[0]}},
    }


def _install(package: Path) -> dict[str, float]:
    with Lab() as lab:
        first, second = (Debian(lab, "bookworm", packages=SSH) for _ in range(2))
        can_log_in(first, second)
        copy = first.put(package)
        began = time.monotonic()
        first.sh(f"apt install -y {copy}; tulle init; ip netns add web; tulle attach netns:web")
        adding = time.monotonic()
        first.sh(f"tulle host add root@{second.address}")
        second.sh("ip netns add client; tulle attach netns:client")
        wait_until(lambda: second.sh(PING, check=False).returncode == 0, 60, "a ping by name")
        replied = time.monotonic()
        time.sleep(SETTLE)  # new daemons test the paths between them
        return {
            "ping_s": replied - began,
            "add_s": replied - adding,
            "status_s": median(_status(first) for _ in range(STATUS_RUNS)),
        }


def _status(machine: Debian) -> float:
    """Seconds of one ``tulle status``, as the machine's shell measures them."""
    clock = "date +%s%N"
    began, ended = machine.sh(f"{clock}; tulle status >/dev/null; {clock}").stdout.split()
    return (int(ended) - int(began)) / 1e9


def main() -> None:
    """Print the figures."""
    result = run()
    print(f"package: {result['package_mb']:.1f} MB")
    for release, figures in result["releases"].items():
        print(release, *(f"{name} {value:.2f}" for name, value in figures.items()))


if __name__ == "__main__":
    main()
