"""How long a service with large files is down in ``tulle project move``, against ``tar`` over SSH by hand."""

import statistics

from bench import shop
from bench.effort import effort
from bench.interleave import median_ratio
from lab import Lab, Mode

MEGABYTES, FILE_MEGABYTES = effort(2000, 40), 20
ROUNDS = effort(3, 1)


def run() -> dict[str, float]:
    with Lab(mode=Mode.README) as lab:
        source, target = hosts = shop.cluster(lab)
        shop.write_project(hosts, 1)
        source.sh("cd ~/shop; tulle project up")
        shop.fill(source, MEGABYTES // FILE_MEGABYTES, FILE_MEGABYTES * 10**6)
        ours, by_hand = shop.downtimes(source, target, ROUNDS)
    return {
        "megabytes": MEGABYTES,
        "seconds": round(statistics.median(ours), 1),
        "ratio": median_ratio(ours, by_hand),
    }
