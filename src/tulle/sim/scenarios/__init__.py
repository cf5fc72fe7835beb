"""The named scenarios; importing this package registers them all.

The docstring of a scenario is shown to users as its claim.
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
