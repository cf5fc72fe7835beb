"""A failed ``tulle add`` reports what the host really has afterwards."""

from dataclasses import replace

from deploy.test_survey import GOOD
from tulle.deploy.adding import _undone
from tulle.deploy.ssh import Shell


class HostWithVersion(Shell):
    def __init__(self, version: str) -> None:
        self._version = version

    def run(self, script: str) -> str:
        return f"{self._version}\n"


def test_a_package_that_could_not_be_restored_is_reported() -> None:
    before = replace(GOOD, version="0.3.3")
    assert _undone(HostWithVersion("0.3.3"), "/place", before) == "Everything was undone there"
    message = _undone(HostWithVersion("0.7.0"), "/place", before)
    assert "it has 0.7.0 instead of 0.3.3" in message
    assert "Everything" not in message
