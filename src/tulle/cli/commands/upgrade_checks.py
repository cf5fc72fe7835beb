"""The part of ``host upgrade`` that finds out who would lose access, before any host changes.

The checks themselves (``tulle.deploy.checks``) come from the new version. ``check_hosts`` runs them on
each host through a ``Shell``. ``check_this_host`` is ``host upgrade --check`` without arguments.
"""

import os
import re
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from tulle.cli.service import service, systemctl
from tulle.cli.service.stored_state import stored_records
from tulle.cli.session import Session, note, say, say_json
from tulle.control_characters import escape_line
from tulle.deploy.checking import has_checks, run_checks
from tulle.deploy.checks.results import CheckResult, Finding
from tulle.deploy.package import Package
from tulle.deploy.ssh import Shell
from tulle.deploy.survey import Survey, survey
from tulle.deploy.upgrading import package_for
from tulle.errors import UserError
from tulle.host.system.paths import path_exists

Findings = Mapping[str, Sequence[Finding]]
"""What the checks have found on each host, by the name of the host's ``Shell``."""


def check_this_host(session: Session, as_json: bool) -> int:
    """Run this executable's checks against the running daemon. Returns the exit status."""
    from tulle.deploy.checks.all_checks import check_host
    from tulle.deploy.checks.running_host import RunningHost

    if os.geteuid():
        raise UserError("only root can read the firewall and the daemon's state; run this command with sudo")
    service.adopt_settings(session)
    host = RunningHost(
        session.client.get_json, stored_records(session), _variables(session), _exec_start(session)
    )
    result = check_host(host)
    if as_json:
        say_json(msgspec.to_builtins(result))
    else:
        say(as_text({Shell.name: result.findings}))
    return 1 if result.findings else 0


def _variables(session: Session) -> dict[str, str]:
    """The environment of the daemon's process. For a service, it has the options.

    The flags of a daemon that a user has started by hand cannot be read, so the checks may report too much
    for it.
    """
    entries = (entry.partition("=") for entry in _process_file(session, "environ").split("\0") if entry)
    return {name: value for name, _, value in entries}


def _exec_start(session: Session) -> str:
    """The command line of the daemon's systemd unit, whatever the unit's name is; "" without a unit.

    The process itself does not show its flags, because it has received them on standard input.
    """
    unit = re.search(r"([^/]+\.service)$", _process_file(session, "cgroup"), re.MULTILINE)
    if unit is None or not path_exists(systemctl.SYSTEMD):
        return ""
    return systemctl.properties("ExecStart", unit=unit[1]).get("ExecStart", "")


def _process_file(session: Session, name: str) -> str:
    try:
        return os.fsdecode(Path(f"/proc/{session.client.pid()}/{name}").read_bytes())
    except FileNotFoundError:  # the daemon runs in another container
        return ""


def check_hosts(shells: Sequence[Shell], package: Package, concurrency: int) -> Findings:
    """Run the package's checks on all hosts. Raises UserError if the package cannot be installed on some."""
    with ThreadPoolExecutor(concurrency) as pool:
        inspected = dict(zip(shells, pool.map(lambda shell: _inspect(shell, package), shells), strict=True))
        if refusals := [each for each in inspected.values() if isinstance(each, str)]:
            raise UserError(f"{'. '.join(refusals)}. No host was upgraded")
        hosts = {shell: each for shell, each in inspected.items() if not isinstance(each, str)}
        results = list(pool.map(lambda shell: _check(shell, *hosts[shell]), shells))
    # Mention the cluster's hosts that need the upgrade too, but that the user has not listed.
    listed_ids = {host.name for _, host in hosts.values()}  # a survey's ``name`` is the peer ID
    unlisted = {
        name for result in results for peer_id, name in result.outdated.items() if peer_id not in listed_ids
    }
    if unlisted:
        note(f"note: these hosts are not listed, so they are not checked: {', '.join(sorted(unlisted))}")
    return {shell.name: result.findings for shell, result in zip(shells, results, strict=True)}


def _inspect(shell: Shell, package: Package) -> tuple[Package, Survey] | str:
    """The package that fits a host, and the ``Survey`` of its system; or else why it cannot be upgraded."""
    try:
        host = survey(shell)
        return package_for(host, package), host
    except UserError as error:
        return f"{shell.name}: {error}"


def _check(shell: Shell, package: Package, host: Survey) -> CheckResult:
    """The result is empty unless the package has checks, and the host runs a daemon of an older version."""
    if has_checks(package, host):
        note(f"{shell.name}: runs the checks of version {package.version}")
        return run_checks(shell, package, host)
    if host.report is None:
        note(f"{shell.name}: cannot be checked, because its daemon does not run")
    return CheckResult(id=host.name, outdated={}, findings=[])


def as_text(findings: Findings) -> str:
    lines = [
        line
        for host, found in findings.items()
        for finding in found
        for line in (f" * {host}: {finding.loss}", f"   Remedy: {finding.remedy}")
    ]
    if not lines:
        return "the checks have found nobody who would lose access"
    return "\n".join(["The upgrade would change who has access:", *map(escape_line, lines)])
