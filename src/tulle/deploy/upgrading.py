"""Brings one host to the version of a package, and waits until it is connected again.

A ``Survey`` describes the host before the upgrade. Its ``version`` is the installed package's, which may
differ from the running daemon's. Its ``report`` is the output of `tulle report`; None if no daemon responds.

``shell.run`` runs a script on the host, with the shell functions of ``on_host.sh``, such as
``install_package``. It raises Failed, or Lost if the connection breaks.
"""

import json
import shlex
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from tulle.deploy.package import Package
from tulle.deploy.ssh import Failed, Lost, Shell
from tulle.deploy.survey import Survey, check, version_numbers
from tulle.deploy.workplace import workplace
from tulle.errors import UserError
from tulle.mesh.releases import OLDEST_PEER, OLDEST_PEER_NAME, is_too_old, release_of

ReportStep = Callable[[str], None]
"""Reports a host's current step."""


class Outcome(NamedTuple):
    """What was done on a host, and whether the host has changed. Only a new host has ``problems``."""

    text: str
    modified: bool
    problems: tuple[str, ...] = ()


RECONNECT_TIMEOUT = 60.0
"""Seconds to wait until a host is back."""
LOCK_TIMEOUT = 600.0
"""Seconds to wait for dpkg's lock. A new cloud server often holds it while it installs updates."""
PAUSE = 0.5
KEPT = "/var/lib/tulle"
"""The directory in which a host keeps the replaced package, for a rollback."""


def upgrade(
    shell: Shell, package: Package, host: Survey, report_step: ReportStep, allow_downgrade: bool = False
) -> Outcome:
    """Install the package on a host that runs another version. The outcome's text is "" if the host already
    has this version.

    ``report_step`` is called with each step. ``allow_downgrade``: even if the host has a newer version.
    Raises UserError if the host cannot be upgraded, or does not come back.
    """
    package = package_for(host, package)
    keeps_newer = version_numbers(host.version) > version_numbers(package.version) and not allow_downgrade
    if host.report is None and (keeps_newer or host.version == package.version):
        raise UserError(f"its daemon does not start with version {host.version}; see `tulle logs` there")
    if host.version == package.version:
        running = _running_version(host)
        # Compare only major, minor and patch.
        if version_numbers(running)[:3] < version_numbers(host.version)[:3]:
            raise UserError(
                f"it has {host.version}, but its daemon still runs {running}: run `tulle up` there"
            )
        return Outcome("", modified=False)
    if keeps_newer:
        return Outcome(f"it has the newer version {host.version}", modified=False)
    with workplace(shell) as place:  # a temporary directory on the host
        report_step(f"receives version {package.version}")
        shell.put(package.file(), f"{place}/new.{package.format}")
        wait_for_dpkg(shell, report_step)
        # Keep the installed package for a rollback, but only if its daemon runs. Otherwise it would replace
        # the kept package of the last version that worked.
        keep = f"keep_package {KEPT} {shlex.quote(package.path.name)}"
        kept = shell.run(keep).strip() if host.report else ""  # its path; "" if none was kept
        report_step("installs it, and connects again")
        try:
            notes = shell.run(f"install_package {place}/new.{package.format}")
        except Lost as error:
            raise Lost(
                f"{error}; the installation may go on, so check the version in `tulle host ls`"
            ) from None
    if host.report is None:  # the package does not restart a failed service
        shell.run("systemctl start --no-block tulle.service")
    previous = host.version or "an incomplete installation"  # no version after a killed dpkg
    if problem := _wait_until_back(shell, host.report, notes.strip()):
        back = f"`tulle host upgrade {kept}`" if kept else "install its package again"
        raise UserError(f"{problem}. To return to {host.version or 'the old version'} there: {back}")
    return Outcome(f"{package.version} instead of {previous}", modified=True)


def package_for(host: Survey, package: Package) -> Package:
    """The package of this version that fits a host. Raises UserError if the host cannot be upgraded to it."""
    # A failing service is upgraded even though no daemon responds, because that may repair it.
    if host.report is None and not host.is_failing:
        if host.has_daemon:
            raise UserError("the daemon runs in a container there; run it again with the new image")
        raise UserError("no daemon runs there; `tulle host add` installs and starts one")
    _refuse_skipping(host, package)
    package = package.for_host(host.machine, host.format)
    check(host, package)
    return package


def _running_version(host: Survey) -> str:
    """The version of the host's daemon; without a daemon, the installed package's version."""
    version: str = host.report["Version"] if host.report else host.version
    return version


def _refuse_skipping(host: Survey, package: Package) -> None:
    """Raise UserError if the host would skip the previous release (``OLDEST_PEER``), in either direction."""
    running = _running_version(host)
    older, newer = sorted([running, package.version], key=release_of)
    if is_too_old(older) and release_of(newer) > OLDEST_PEER:
        raise UserError(
            f"it runs {running}, and cannot change to {package.version} directly;"
            f" install {OLDEST_PEER_NAME} there first"
        )


def wait_for_dpkg(
    shell: Shell, report_step: ReportStep, check_cancelled: Callable[[], None] = lambda: None
) -> None:
    """Wait for dpkg's lock. The installation does that too, but silently, and cannot be interrupted."""
    probe = "! is_dpkg_busy || echo busy"  # waits for the lock for 2 s, so the loop needs no pause
    if "busy" not in shell.run(probe):
        return
    report_step("waits until apt or dpkg has finished there")
    deadline = time.monotonic() + LOCK_TIMEOUT
    while "busy" in shell.run(probe):
        check_cancelled()
        if time.monotonic() > deadline:
            raise UserError(f"apt or dpkg is still running there after {LOCK_TIMEOUT:.0f} s; try again later")


def _wait_until_back(shell: Shell, before: dict[str, Any] | None, notes: str) -> str:
    """Wait until the daemon has restarted and is connected again. Returns what is wrong, "" for nothing.

    ``before``: the daemon's report from before the upgrade; None if it did not run. ``notes``: the messages
    of the package's scripts, such as why they did not restart the daemon.
    """
    deadline = time.monotonic() + RECONNECT_TIMEOUT
    while True:
        try:
            current = json.loads(shell.run("tulle report"))
        except Failed as error:
            problem = f"its daemon does not run: {error}"
        else:
            if before and current["Pid"] == before["Pid"]:  # the previous daemon still runs
                hint = "the service did not start its daemon: run `tulle daemon stop` and `tulle up` there"
                return notes.replace("\n", "; ") or hint
            # A host that was alone need not connect. Without an earlier report, its configured peers tell.
            had_others = bool(_reached_hosts(before) if before else current["Router"]["Targets"])
            if current["Ready"] and (_reached_hosts(current) or not had_others):
                return ""
            problem = "its daemon runs, but is not connected to other hosts"
        if time.monotonic() > deadline:
            return problem
        time.sleep(PAUSE)


def _reached_hosts(report: dict[str, Any]) -> set[str]:
    return {route["Dest"] for route in report["Router"]["UnicastRoutes"]} - {report["Router"]["Name"]}
