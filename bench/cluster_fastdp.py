"""``cluster_size`` over ``fastdp``, in a trusted subnet."""

from bench.cluster_size import Figures, measure


def run() -> list[Figures]:
    return measure(["--trusted-subnets", "10.99.0.0/24"])
