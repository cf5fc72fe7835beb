"""Asks systemd about the service, and starts and stops it."""

import subprocess
from pathlib import Path

from tulle.errors import UserError
from tulle.host.system.paths import path_exists

SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs."""
UNIT = "tulle.service"
AT_BOOT = Path("/etc/systemd/system/multi-user.target.wants", UNIT)
"""The link that exists while the service is enabled."""


def stop() -> None:
    """Stop the service, even if systemd keeps restarting it."""
    if path_exists(SYSTEMD):
        run("stop", "--quiet", UNIT)


def restart() -> None:
    """Restart the service, even if it has failed often. Raises UserError if the daemon does not start."""
    run("reset-failed", UNIT)
    must("restart", UNIT)


def set_enabled(enabled: bool) -> None:
    """Set whether the service starts at boot; it is neither started nor stopped. Raises UserError.

    systemd does not sync the change to disk, so this function does. Callers delete the password next, and
    after a power loss the service must not start without it.
    """
    from tulle.host.state.atomic_files import sync_directory

    verb = "enable" if enabled else "disable"
    done = run(verb, "--quiet", UNIT)
    if done.returncode:
        raise UserError(f"`systemctl {verb} tulle` failed: {' '.join(done.stderr.split())}")
    sync_directory(next(directory for directory in AT_BOOT.parents if path_exists(directory)))


def is_enabled() -> bool:
    return not run("is-enabled", "--quiet", UNIT).returncode


def is_active() -> bool:
    """Whether the service has finished starting. The daemon reads its settings and responds before that."""
    return path_exists(SYSTEMD) and not run("is-active", "--quiet", UNIT).returncode


def is_starting() -> bool:
    """Whether systemd is starting the daemon, or waits to restart it."""
    return run("is-active", UNIT).stdout.strip() == "activating"


def is_in_use() -> bool:
    """Whether the service is running, starting or enabled.

    That its unit exists would prove nothing, because the package always installs the units.
    """
    return is_starting() or is_active() or is_enabled()


def properties(*names: str, unit: str = UNIT) -> dict[str, str]:
    """These properties of a unit, all from the same moment. Empty if systemd does not respond."""
    lines = run("show", f"--property={','.join(names)}", unit).stdout.splitlines()
    return dict(line.partition("=")[::2] for line in lines)


def is_masked(unit: str) -> bool:
    return properties("LoadState", unit=unit).get("LoadState") == "masked"


def must(*words: str) -> None:
    """Run systemctl. If it fails, raise UserError with the daemon's last error, or else with systemctl's."""
    done = run(*words)
    if done.returncode:
        reason = " ".join(done.stderr.split()) or f"status {done.returncode}"
        raise UserError(f"the service does not work: {_last_error() or reason}; see `tulle logs`")


def _last_error() -> str:
    """What the daemon told systemd when it exited."""
    return properties("StatusText").get("StatusText", "").removesuffix(".")


def run(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemctl", *words], capture_output=True, text=True, check=False)
