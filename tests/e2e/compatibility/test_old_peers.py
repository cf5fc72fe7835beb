"""Hosts that are older than the previous release are refused or reported by name."""

from e2e.releases import VERSION_0_15, released_host
from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code


def test_an_old_host_is_refused_and_reported_and_the_previous_release_is_not(lab: Lab) -> None:
    current, previous, old = lab.host(), released_host(lab), released_host(lab, VERSION_0_15)
    current.launch()
    previous.launch(current)
    lab.wait_connected([current, previous])
    old.launch(previous)
    refusal = "tulle on h3 is older than 0.16"
    wait_until(lambda: refusal in provoked(Code.HOST_TOO_OLD, current.report()))
    wait_until(lambda: refusal in provoked(Code.HOST_INCOMPATIBLE, current.report()))
    wait_until(lambda: refusal in old.view("connections"))
