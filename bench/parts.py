"""The list of parts.

A part is a module of this package. Its ``run()`` returns the figures. If it compares with other software,
its ``rivals()`` then returns their versions. It needs an idle machine unless its ``is_timed()`` is false.
"""

from collections.abc import Iterator
from pathlib import Path

PARTS = {
    "bare_wire": 2,
    "sleeve_wan": 9,
    "sleeve": 3,
    "relay": 8,
    "wan_failover": 10,
    "wireguard": 25,
    "kernel_relay": 40,
    "swarm_partitions": 10,
    "overlay": 5,
    "one_host": 7,
    "applications": 8,
    "published": 5,
    "dns_in_containers": 8,
    "failover": 10,
    "cluster": 18,
    "compose": 30,
    "other_projects": 10,
    "docker_run": 3,
    "commands": 15,
    "installation": 20,
    "make_install": 25,
    "project_commands": 30,
    "project_move": 20,
    "host_traffic": 5,
    "etcd_partitions": 8,
    "pods": 12,
    "large_cluster": 45,
}
"""The most important first, each with the minutes after which it is considered stuck."""

ON_REQUEST = {"large_cluster"}
"""Parts that run only if they are specified."""


def whole_run(progress: Path) -> Iterator[str]:
    """All regular parts, or those that an interrupted run has left in the file ``progress``."""
    remaining = progress.read_text().split() if progress.exists() else PARTS
    parts = [part for part in PARTS if part in remaining and part not in ON_REQUEST]
    progress.parent.mkdir(parents=True, exist_ok=True)
    for index, part in enumerate(parts):
        progress.write_text(" ".join(parts[index:]))
        yield part
    progress.unlink(missing_ok=True)
