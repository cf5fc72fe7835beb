"""A failed ``host upgrade`` says what to run next."""

import json
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from deploy.surveys import GOOD, PACKAGE
from tulle.deploy import upgrading
from tulle.deploy.ssh import Lost, Shell
from tulle.errors import UserError

KEPT = "/var/lib/tulle/tulle_0.4_amd64.deb"


def report(pid: int, *reachable: str) -> dict[str, Any]:
    routes = [{"Dest": name} for name in reachable]
    return {
        "Version": "0.4",
        "Pid": pid,
        "Ready": True,
        "Router": {"Name": "h1", "UnicastRoutes": routes, "Targets": []},
    }


@pytest.mark.parametrize(("has_daemon", "advice"), [(False, "`tulle host add`"), (True, "in a container")])
def test_a_host_without_an_installed_daemon_is_left_alone(has_daemon: bool, advice: str) -> None:
    shell = Mock(Shell)
    with pytest.raises(UserError, match=advice):
        upgrading.upgrade(shell, PACKAGE, replace(GOOD, has_daemon=has_daemon), print)
    assert not shell.mock_calls


@pytest.mark.parametrize(
    ("pid", "kept", "advice"),
    [
        (1, KEPT, "run `tulle daemon stop` and `tulle up` there"),
        (2, KEPT, f"not connected to other hosts. To return to 0.4 there: `tulle host upgrade {KEPT}`"),
        (2, "", "To return to 0.4 there: install its package again"),
    ],
)
def test_a_host_that_does_not_return(
    pid: int, kept: str, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upgrading, "RECONNECT_TIMEOUT", -1)
    monkeypatch.setattr(type(PACKAGE), "file", lambda package: package.path)
    shell = Mock(Shell)
    outputs = {"tulle": json.dumps(report(pid)), "keep_package": kept}
    shell.run.side_effect = lambda script: outputs.get(script.split()[0], "")
    with pytest.raises(UserError, match=advice):
        upgrading.upgrade(shell, PACKAGE, replace(GOOD, version="0.4", report=report(1, "h2")), print)


def test_the_package_explains_why_the_daemon_was_not_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(PACKAGE), "file", lambda package: package.path)
    outputs = {"tulle": json.dumps(report(1)), "install_package": "policy-rc.d forbids a restart\n"}
    shell = Mock(Shell, run=lambda script: outputs.get(script.split()[0], ""))
    with pytest.raises(UserError, match=r"^policy-rc\.d forbids a restart\. To return to 0\.4"):
        upgrading.upgrade(shell, PACKAGE, replace(GOOD, version="0.4", report=report(1)), print)


def test_an_upgrade_says_that_it_waits_for_dpkg_and_what_it_replaces(monkeypatch: pytest.MonkeyPatch) -> None:
    probes, steps = ["busy\n", "busy\n", ""], []

    def run(script: str) -> str:
        assert not (probes and script.startswith(("keep_package", "install_package")))
        return probes.pop(0) if "is_dpkg_busy ||" in script else json.dumps(report(2))

    monkeypatch.setattr(type(PACKAGE), "file", lambda package: package.path)
    half_installed = replace(GOOD, version="", report=report(1))
    outcome = upgrading.upgrade(Mock(Shell, run=run), PACKAGE, half_installed, steps.append)
    assert "waits until apt or dpkg has finished there" in steps
    assert outcome.text == f"{PACKAGE.version} instead of an incomplete installation"


def test_a_service_that_does_not_start_is_rolled_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(PACKAGE), "file", lambda package: package.path)
    shell, failing = Mock(Shell), replace(GOOD, version="99", is_failing=True)
    shell.run.return_value = json.dumps(report(2, "h2"))
    with pytest.raises(UserError, match="does not start with version 99"):
        upgrading.upgrade(shell, PACKAGE, failing, print)
    assert upgrading.upgrade(shell, PACKAGE, failing, print, allow_downgrade=True).modified
    assert not any(call.args[0].startswith("keep_package") for call in shell.run.call_args_list)


def test_a_connection_that_breaks_during_the_installation(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(script: str) -> str:
        if script.startswith("install_package"):
            raise Lost("the connection broke")
        return ""

    monkeypatch.setattr(type(PACKAGE), "file", lambda package: package.path)
    host = replace(GOOD, version="0.4", report=report(1, "h2"))
    with pytest.raises(UserError, match=r"the connection broke.*`tulle host ls`"):
        upgrading.upgrade(Mock(Shell, run=run), PACKAGE, host, print)


def test_a_host_that_still_runs_the_former_version_is_not_upgraded() -> None:
    with pytest.raises(UserError, match=r"still runs 0\.4"):
        upgrading.upgrade(Mock(Shell), PACKAGE, replace(GOOD, version="0.5", report=report(1)), print)


@pytest.mark.parametrize(
    ("installed", "running", "new"),
    [("0.15.0", "0.15.0", "0.16.90"), ("0.16.0", "0.9.0", "0.17.0"), ("0.17.0", "0.17.0", "0.15.0")],
    ids=["upgrade", "not restarted", "downgrade"],
)
def test_a_host_cannot_skip_the_previous_release(installed: str, running: str, new: str) -> None:
    shell, host = Mock(Shell), replace(GOOD, version=installed, report=report(1) | {"Version": running})
    with pytest.raises(UserError, match=rf"it runs {running}, .* install 0\.16 there first"):
        upgrading.upgrade(shell, replace(PACKAGE, version=new), host, print, allow_downgrade=True)
    assert not shell.mock_calls
