"""tulle opens only its own and its published ports, and only where no explicit rule forbids them.

CI runs a sample. `scripts/stress firewalls` sets RULESETS, and runs all tools.
"""

import os
from contextlib import ExitStack

import pytest

from lab import Lab, wait_until
from testlib.firewall_comparison.rulesets import Ruleset, generate
from testlib.firewall_comparison.site import Site
from testlib.firewall_comparison.tools import TOOLS

RULESETS, SEED = int(os.environ.get("RULESETS", "20")), int(os.environ.get("SEED", "1"))
PERCENT = {
    "iptables-1.8.7": 25,
    "iptables": 20,
    "iptables-legacy": 20,
    "nftables": 25,
    "ufw": 2,
    "firewalld": 3,
    "firewalld-2": 5,
}
"""Each tool's share of the rulesets. The commands of the last three take seconds."""
RELOAD_EVERY = 10
"""The daemon slows down repairs that are needed more often."""


@pytest.mark.gate
@pytest.mark.timeout(600 + 10 * RULESETS)
@pytest.mark.parametrize("lab", ["46"], indirect=True)
@pytest.mark.parametrize("tool", TOOLS if "RULESETS" in os.environ else ["iptables-1.8.7"])
def test_the_same_ports_respond(lab: Lab, tool: str) -> None:
    first_seed = SEED + list(TOOLS).index(tool) * 1000
    with ExitStack() as stack:
        site = Site(lab, TOOLS[tool](), stack)
        assert not list(site.compare(Ruleset(0, "policy", [], [], [], False), reloads=False))
        wait_until(site.reaches_other_host, 90, "the cluster works behind a default deny")
        for number in range(max(RULESETS * PERCENT[tool] // 100, 1)):
            ruleset = generate(first_seed + number)
            differences = list(site.compare(ruleset, reloads=number % RELOAD_EVERY == 0))
            assert not differences, "\n".join([str(ruleset), *differences])
        assert not list(site.purge())
