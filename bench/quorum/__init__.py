"""The same work in the same partitions: a network that lives in a quorum store, and tulle.

Run as root: ``python -m bench quorum``.
"""

from bench.quorum.run import run
from bench.rivals import version_of

__all__ = ["rivals", "run"]


def rivals() -> dict[str, str]:
    return {"etcd": version_of("etcd", "--version")}
