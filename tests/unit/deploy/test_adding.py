"""What ``tulle host add`` changes on a host, and what it reports after a failure."""

import json
import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from deploy.surveys import GOOD, PACKAGE
from testlib.stand_ins import returning
from tulle.deploy import adding
from tulle.deploy.adding import _undone
from tulle.deploy.ssh import Shell
from tulle.errors import UserError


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


@pytest.mark.parametrize("is_member", [False, True])
def test_no_further_host_is_changed_after_an_interruption(
    is_member: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    report = {"IPAM": None, "Members": [{"Name": "h2"}], "Router": {"Name": "h2", "Peers": []}}
    member = replace(GOOD, has_daemon=True, program="/usr/bin/tulle", version="0.4", report=report)
    monkeypatch.setattr(adding, "survey", lambda _: member if is_member else GOOD)
    shell, cancelled = Mock(Shell), threading.Event()
    shell.run.side_effect = AssertionError
    cancelled.set()
    with pytest.raises(UserError, match="interrupted"):
        adding.add(
            shell, PACKAGE, adding.Cluster(SimpleNamespace(get_json=lambda _: report), cancelled), print
        )


def test_a_new_host_keeps_its_own_limits_of_published_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    inherited = {
        "--container-ipv6": "always",
        "--published-addresses": "0.0.0.0/0",
        "--published-ports": "80",
    }
    client = SimpleNamespace(
        post=returning({"peers": [], "invitation": "", "options": [], "inherited": inherited})
    )
    own = {"--container-ipv6": "on-request", "--published-addresses": "192.0.2.7"}
    outputs = {
        "/usr/bin/tulle set --json": json.dumps({"options": own}),
        "tulle report": json.dumps({"Router": {"Name": "h2", "NickName": "h2"}}),
    }
    shell, changes = SimpleNamespace(run=lambda script: outputs.get(script, "")), {}
    monkeypatch.setattr(adding, "_change_settings", lambda _, settings: changes.update(settings))
    monkeypatch.setattr(adding.Cluster, "address", lambda *_: "")
    monkeypatch.setattr(adding.Cluster, "wait_for", lambda *_: True)
    host = replace(GOOD, version=PACKAGE.version, has_settings=True)
    adding._join(shell, PACKAGE, adding.Cluster(client, threading.Event()), host, "/place", print)
    assert "TULLE_PUBLISHED_ADDRESSES" not in changes
    assert (changes["TULLE_PUBLISHED_PORTS"], changes["TULLE_CONTAINER_IPV6"]) == ("80", "always")
