"""Hosts that are older than the previous release are refused or reported by name."""

from e2e.releases import released_host
from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

VERSION_0_10, VERSION_0_14 = "2f788763", "08eeefd6"


def test_an_old_host_is_refused_or_reported_and_the_previous_release_is_not(lab: Lab) -> None:
    current, previous = lab.host(), released_host(lab)
    reported, refused = released_host(lab, VERSION_0_14), released_host(lab, VERSION_0_10)
    current.launch()
    for host in (previous, reported):
        host.launch(current)
    lab.wait_connected([current, previous, reported])
    wait_until(lambda: "tulle on h3 is older than 0.15" in provoked(Code.HOST_TOO_OLD, current.report()))
    refused.launch(current)
    refusal = "tulle on h4 is older than 0.15"
    wait_until(lambda: refusal in provoked(Code.HOST_INCOMPATIBLE, current.report()))
    wait_until(lambda: refusal in refused.view("connections"))
