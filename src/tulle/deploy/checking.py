"""Runs the upgrade checks of a package on a host, without installing the package.

The package has its own Python, so its ``tulle host upgrade --check --json`` runs from an unpacked copy. That
command and its JSON (``checks/results.py``) are all that a release may assume about a later package.
"""

import msgspec

from tulle.deploy.checks.results import CheckResult, Finding
from tulle.deploy.package import Package
from tulle.deploy.ssh import Failed, Shell
from tulle.deploy.survey import Survey, version_numbers
from tulle.deploy.workplace import workplace
from tulle.mesh.releases import release_of

_FIRST_WITH_CHECKS = (0, 17)


def has_checks(package: Package, host: Survey) -> bool:
    """Whether the package has checks, and the host has a running daemon of an older version to check."""
    return (
        host.report is not None
        and release_of(package.version) >= _FIRST_WITH_CHECKS
        and version_numbers(package.version) > version_numbers(host.report["Version"])
    )


def run_checks(shell: Shell, package: Package, host: Survey) -> CheckResult:
    """Copy the package to a host, and run its checks there. If they cannot run, that is a finding.

    ``package`` must have the host's architecture and format.
    """
    try:
        with workplace(shell) as place:
            shell.put(package.file(), f"{place}/new.{package.format}")
            output = shell.run(f"check_package {place}/new.{package.format}")
        return msgspec.json.decode(output, type=CheckResult)
    except (Failed, msgspec.MsgspecError) as error:
        finding = Finding(
            f"the checks did not run, so it is unknown who would lose access: {error}",
            "correct that, or follow the upgrade steps in the changelog by hand",
        )
        return CheckResult(host.name, {}, [finding])
