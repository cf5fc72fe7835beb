"""Brings one host to the version of a package, and waits until it is connected again."""

import json
import time
from collections.abc import Callable
from typing import Any

from tulle.deploy.package import Package
from tulle.deploy.ssh import Failed, Shell
from tulle.deploy.survey import Survey, check, numbers
from tulle.deploy.workplace import workplace
from tulle.errors import UserError

Tell = Callable[[str], None]
"""Reports a host's current step."""

PATIENCE = 60.0
"""Seconds to wait until a host is back."""
PAUSE = 0.5
KEPT = "/var/lib/tulle"
"""Where the package of the old version is kept."""


def upgrade(shell: Shell, package: Package, seen: Survey, tell: Tell, also_older: bool = False) -> str:
    """Install the package on a host that runs another version. Returns what was done, "" for nothing.

    ``tell`` is called with each step. ``also_older``: even if the host has a newer version. Raises UserError
    if the host does not come back.
    """
    if seen.report is None:
        raise UserError("no daemon runs there; `tulle add` installs and starts one")
    check(seen, package)
    if seen.version == package.version:
        return ""
    if numbers(seen.version) > numbers(package.version) and not also_older:
        return f"it has the newer version {seen.version}"
    with workplace(shell) as place:
        tell(f"receives version {package.version}")
        shell.put(package.file(), f"{place}/new.deb")
        kept = shell.run(f"keep_package {KEPT}").strip()
        tell("installs it, and connects again")
        shell.run(f"install_package {place}/new.deb")
    if problem := _wait(shell, seen.report):
        back = f"`tulle upgrade {kept}`" if kept else "install its package again"
        raise UserError(f"{problem}. To return to {seen.version} there: {back}")
    return f"{package.version} instead of {seen.version}"


def _wait(shell: Shell, before: dict[str, Any]) -> str:
    """Wait until the daemon has restarted and is connected again. Returns what is wrong, "" for nothing."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            now = json.loads(shell.run("tulle report"))
        except Failed as error:
            problem = f"its daemon does not run: {error}"
        else:
            if now["Pid"] == before["Pid"]:
                return "the service did not start its daemon: run `tulle stop` there, and launch it again"
            if now["Ready"] and (_others(now) or not _others(before)):
                return ""
            problem = "its daemon runs, but is not connected to other hosts"
        if time.monotonic() > deadline:
            return problem
        time.sleep(PAUSE)


def _others(report: dict[str, Any]) -> set[str]:
    """The reachable hosts."""
    return {route["Dest"] for route in report["Router"]["UnicastRoutes"]} - {report["Router"]["Name"]}
