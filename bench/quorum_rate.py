"""How fast more and more hosts allocate addresses, with etcd and with tulle. Method: ``quorum.rate``."""

from bench.quorum import rivals
from bench.quorum.rate import run

__all__ = ["rivals", "run"]
