"""A host on which 0.15 was started without credentials, peers or options."""

import pytest

from e2e.releases import VERSION_0_15, released_host
from lab import Host, Lab


def upgraded_host(lab: Lab) -> Host:
    """Its daemon is stopped, and it has a container."""
    host = released_host(lab, VERSION_0_15)
    host.tulle("daemon", "run")
    host.attach(host.container("web"))
    host.tulle("daemon", "stop")
    host.upgraded = True
    return host


@pytest.mark.gate
def test_it_starts_only_after_its_user_has_chosen_an_unauthenticated_cluster(lab: Lab) -> None:
    host = upgraded_host(lab)
    assert "any machine could join" in host.refuses("daemon", "run").stderr
    host.tulle("daemon", "run", "--unauthenticated")
    host.tulle("daemon", "stop")
    host.tulle("daemon", "run")
    host.tulle("cluster", "encrypt", "--yes")
    report = host.report()
    assert (report["Router"]["Encryption"], len(report["Containers"])) == (True, 1)


def test_it_can_start_anew(lab: Lab) -> None:
    host = upgraded_host(lab)
    host.tulle("cluster", "leave", "--force")
    host.tulle("init")
    assert host.report()["Router"]["Encryption"]
