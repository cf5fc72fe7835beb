"""Inspects a host over SSH before tulle is installed or upgraded there, and checks that the package
fits it.
"""

import json
import re
from dataclasses import dataclass
from typing import Any

from tulle.deploy.package import MACHINES, Format, Package
from tulle.deploy.ssh import Shell
from tulle.errors import UserError

PROGRAM = "/usr/bin/tulle"
"""The executable that the package installs."""


@dataclass(frozen=True, slots=True)
class Survey:
    """A host's system, and the state of tulle on it.

    ``machine``: from `uname -m`. ``libc``: the version of glibc. ``program``: the path of an existing tulle
    executable. ``version``: of the installed package. Each is "" if it is missing. ``report``: the output of
    `tulle report`; None if no daemon responds to that, although one may run in a container (``has_daemon``).
    """

    machine: str
    libc: str
    has_systemd: bool
    program: str
    version: str
    has_state: bool
    """Whether tulle may have run there before."""
    has_daemon: bool
    caller: str
    """The address from which the SSH connection comes."""
    report: dict[str, Any] | None
    can_unpack: bool = True
    """Whether it has tar or Python."""
    format: Format = "deb"
    """The format that it needs. A host with neither dpkg nor rpm unpacks the Debian package."""
    is_failing: bool = False
    """Whether the service has failed, or systemd is still trying to start it."""
    has_settings: bool = False
    """Whether /etc/default/tulle exists."""
    is_enabled: bool = False
    """Whether the service starts at boot."""
    has_weave_net: bool = False

    @property
    def name(self) -> str:
        """The peer ID of its daemon."""
        return str(self.report["Router"]["Name"]) if self.report else ""


def survey(shell: Shell) -> Survey:
    """Inspect a host. Raises Failed."""
    # "survey" is a function of on_host.sh. It prints lines "KEY VALUE", and then the report.
    text, _, report = shell.run("survey").partition("report\n")
    facts = {key: value for key, _, value in (line.partition(" ") for line in text.splitlines())}
    return Survey(
        machine=facts["machine"],
        libc=facts["libc"],
        has_systemd=bool(facts["systemd"]),
        program=facts["program"],
        version=facts["version"],
        has_state=bool(facts["state"]),
        has_daemon=bool(facts["daemon"]),
        caller=facts["caller"],
        report=json.loads(report) if report.startswith("{") else None,
        can_unpack=bool(facts["unpacker"]),
        format="rpm" if facts["rpm"] else "deb",
        is_failing=facts["service"] in ("failed", "activating"),
        has_settings=bool(facts["settings"]),
        is_enabled=facts["boot"] == "enabled",
        has_weave_net=bool(facts["weave-net"]),
    )


def check(host: Survey, package: Package) -> None:
    """Raise UserError if the package cannot work on a host.

    A host that already has this version installs nothing, so its architecture and format may differ.
    """
    if host.machine != package.machine and host.version != package.version:
        raise UserError(
            f"it has another CPU architecture ({host.machine}) than this package ({package.machine}):"
            f" {_how_to_get(package, host)}"
        )
    if host.format != package.format and host.version != package.version:
        raise UserError(f"it cannot install a .{package.format} file: {_how_to_get(package, host)}")
    if not host.libc:
        raise UserError("it has no GNU C library, which the package needs")
    if version_numbers(host.libc) < version_numbers(package.libc):
        raise UserError(
            f"its C library {host.libc} is too old for the package, which needs {package.libc}: run tulle"
            " there as an image (docs/install.md)"
        )
    if not host.has_systemd:
        raise UserError(
            "it does not use systemd: install the package there, and run the `tulle join` command that"
            " `tulle host invite` prints here"
        )
    if host.format == "deb" and not host.can_unpack:
        raise UserError("it has neither tar nor Python to unpack the package: install tar and gzip there")
    if host.has_weave_net and not host.has_state:
        raise UserError("Weave Net uses it: remove Weave Net there first (docs/migrate.md)")
    if host.program not in ("", PROGRAM):
        raise UserError(f"it has another installation, {host.program}: upgrade or remove that first")


def _how_to_get(package: Package, host: Survey) -> str:
    if host.machine not in MACHINES.values():
        return "there is no package for it, so install the Python package there (docs/install.md)"
    return (
        f"it needs {package.name_for(host.machine, host.format)} of the same release. Give that file to"
        " `host add --package`, or install it there and repeat this command"
    )


def version_numbers(version: str) -> list[int]:
    """The numbers of a version, to compare them."""
    return [int(number) for number in re.findall(r"[0-9]+", version)]
