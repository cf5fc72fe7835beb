"""Which Docker operations succeed in a partition, with the overlay and with tulle. See ``docker.partitions``.

It counts operations and mostly waits for Docker's time-outs, so it needs no idle machine.
"""

from typing import Any

from bench import docker
from bench.docker import rivals

__all__ = ["rivals", "run"]


def run() -> dict[str, Any]:
    return docker.run(("partitions",))
