"""``cluster_size`` over ``sleeve``, in user space."""

from bench.cluster_size import Figures, measure


def run() -> list[Figures]:
    return measure(["--no-fastdp"])
