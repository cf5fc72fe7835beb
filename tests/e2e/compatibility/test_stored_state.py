"""A daemon starts on the state file of an old release, as after a reboot. ``record_state`` wrote it."""

from ipaddress import IPv4Address

import pytest

from lab import Lab
from testlib.released_states import write_state


@pytest.mark.parametrize("version", ["0.3", "0.5", "0.10", "0.12", "0.15", "0.16"])
def test_the_state_of_a_release_opens_whole(lab: Lab, version: str) -> None:
    host = lab.host()
    host.state.mkdir(mode=0o700, exist_ok=True)
    write_state(version, host.state)
    for _ in range(2):  # the second daemon reads what the first has migrated
        host.launch()
        report = host.report()
        assert "damaged" not in host.view("status")
        assert report["Router"]["Encryption"]
        assert report["Router"]["Targets"] == ["10.99.0.2"]
        members = {member["NickName"]: member["State"] for member in report["Members"]}
        assert members.pop("h2") in ("member", "outdated")
        assert members == {"h1": "member", "h3": "revoked"}
        assert "h2" in host.owners()
        assert "h4" not in host.owners()
        assert host.knows("legacy") == {IPv4Address("192.0.2.80")}
        assert host.json("network", "inspect", "office")["subnet"] == "10.77.0.0/24"
        assert ("8080/tcp" in host.tulle("port", "ls")) == (version not in ("0.3", "0.5"))
        host.stop()
