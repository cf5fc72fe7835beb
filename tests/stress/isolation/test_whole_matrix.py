"""Isolation holds at every address: all kinds of clients on Docker and Podman hosts, over IPv4 and IPv6.

`scripts/stress isolation` runs it.
"""

import pytest

from testlib.isolation.whole import whole_site

pytestmark = [pytest.mark.long, pytest.mark.netns, pytest.mark.timeout(1800)]


def test_isolation_holds_at_every_address() -> None:
    with whole_site() as stages:
        violations = [
            f"{stage.name}: {violation}"
            for stage in stages
            for violation in stage.matrix.violations(stage.working, stage.clients)
        ]
    assert not violations, "\n".join(violations)
