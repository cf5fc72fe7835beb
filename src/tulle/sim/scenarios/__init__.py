"""The named scenarios; importing this package registers them all.

The docstring of a scenario is shown to users as its claim. Each scenario only writes a schedule, which runs
later. ``plan.do`` adds steps at the time ``plan.now``, and ``plan.wait`` advances that time. Steps are sorted
by time, so ``plan.now`` may be set back to interleave them. Hosts are numbers from 1: ``Start(1)`` starts
host 1's daemon, ``plan.cluster`` starts all daemons, and ``plan.launch(1)`` starts a container on host 1.

Every run also checks that IPAM is bootstrapped only once, and that no address or range is given out twice,
unless a forced removal excuses that (``invariants``). After the last step, all faults end and the hosts must
converge.
"""

from tulle.sim.scenario import SCENARIOS
from tulle.sim.scenarios import addresses, chaos, daemons, members, names, partitions, removal, routers

__all__ = [
    "SCENARIOS",
    "addresses",
    "chaos",
    "daemons",
    "members",
    "names",
    "partitions",
    "removal",
    "routers",
]
