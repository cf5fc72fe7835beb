"""``host upgrade`` changes no host until the package's checks have passed on all."""

import json
from contextlib import nullcontext
from dataclasses import replace

import msgspec
import pytest
from deploy.surveys import GOOD, PACKAGE

from tulle.cli.command_line import run
from tulle.cli.commands import hosts, upgrade_checks
from tulle.cli.program_name import TULLE
from tulle.deploy import survey, upgrading
from tulle.deploy.checks.results import CheckResult, Finding
from tulle.deploy.package import Package
from tulle.deploy.ssh import Failed, Shell

LOSS = Finding("db would refuse \x1b[2Jblog", "allow blog")


class FakeHost(Shell):
    """Runs the previous release. ``findings`` is what the package's checks print there, or their error."""

    def __init__(self, name: str, findings: list[Finding] | Failed, machine: str = GOOD.machine) -> None:
        self.name, self._findings, self.is_upgraded = name, findings, False
        report = {"Version": "0.16.0", "Router": {"Name": name}}
        self.survey = replace(GOOD, version="0.16.0", report=report, machine=machine)

    def put(self, file: object, target: str) -> None:
        pass

    def run(self, script: str) -> str:
        if not script.startswith("check_package"):
            return ""
        if isinstance(self._findings, Failed):
            raise self._findings
        outdated = {"h2": "h2", "h3": "h3", "h4": "h4"}
        return msgspec.json.encode(CheckResult(self.name, outdated, self._findings)).decode()


def upgrade(monkeypatch: pytest.MonkeyPatch, shells: list[FakeHost], *options: str) -> tuple[int, list[bool]]:
    """The exit status, and which hosts were upgraded."""

    def install(shell: FakeHost, *_: object, **__: object) -> upgrading.Outcome:
        shell.is_upgraded = True
        return upgrading.Outcome("upgraded", modified=True)

    monkeypatch.setattr(Package, "file", lambda package: package.path)
    monkeypatch.setattr(hosts, "_package", lambda _: nullcontext(replace(PACKAGE, version="0.17.0")))
    monkeypatch.setattr(hosts, "_connected", lambda _: nullcontext(shells))
    monkeypatch.setattr(hosts.signal, "signal", lambda *_: None)
    monkeypatch.setattr(upgrading, "upgrade", install)
    for module in (survey, upgrade_checks):
        monkeypatch.setattr(module, "survey", lambda shell: shell.survey)
    status = run(TULLE, ["host", "upgrade", *options, *(shell.name for shell in shells)])
    return status, [shell.is_upgraded for shell in shells]


@pytest.mark.parametrize(
    ("findings", "option", "expected"),
    [
        ([], "--json", (0, [True, True])),
        ([], "--check", (0, [False, False])),
        ([LOSS], "--json", (1, [False, False])),
        ([LOSS], "--check", (1, [False, False])),
        ([LOSS], "--force", (0, [True, True])),
        (Failed("No space left on device"), "--json", (1, [False, False])),
    ],
)
def test_the_last_hosts_checks_decide_about_the_first(
    monkeypatch: pytest.MonkeyPatch, findings: list[Finding] | Failed, option: str, expected: object
) -> None:
    assert upgrade(monkeypatch, [FakeHost("h2", []), FakeHost("h3", findings)], option) == expected


def test_the_losses_and_the_unlisted_hosts_are_printed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    upgrade(monkeypatch, [FakeHost("h2", []), FakeHost("h3", [LOSS])], "--json")
    out, err = capsys.readouterr()
    assert " * h3: db would refuse \\x1b[2Jblog\n   Remedy: allow blog\n" in err
    assert "not checked: h4\n" in err
    rows = json.loads(out)["hosts"]
    assert [(row["ok"], row["findings"]) for row in rows] == [
        (True, []),
        (False, [msgspec.to_builtins(LOSS)]),
    ]


def test_a_host_that_the_package_does_not_fit_stops_all(monkeypatch: pytest.MonkeyPatch) -> None:
    shells = [FakeHost("h2", []), FakeHost("h3", [], machine="riscv64")]
    assert upgrade(monkeypatch, shells, "--force") == (1, [False, False])
