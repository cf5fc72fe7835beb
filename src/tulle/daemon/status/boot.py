"""Reports that tulle's systemd service runs now, but is disabled and would not start after a reboot."""

import os
from pathlib import Path

from tulle.host.system.service_manager import is_supervised
from tulle.problems import Code, Problem

_UNIT = "tulle.service"
_UNIT_DIRECTORIES = ("etc/systemd/system", "usr/lib/systemd/system")


def disabled_service(root: Path = Path("/")) -> list[Problem]:
    """A problem if this daemon runs as ``tulle.service``, and that unit is not enabled.

    This looks for the symlinks that ``systemctl enable`` creates. Running ``systemctl`` for each report would
    cost too much.
    """
    if not is_supervised() or f"/{_UNIT}\n" not in (root / "proc/self/cgroup").read_text():
        return []
    dependencies = (
        directory
        for units in _UNIT_DIRECTORIES
        for pattern in ("*.wants", "*.requires")
        for directory in (root / units).glob(pattern)
    )
    if any(os.path.lexists(directory / _UNIT) for directory in dependencies):
        return []
    facts = "the service tulle is disabled, so it does not start at boot"
    return [Problem(Code.SERVICE_DISABLED, facts, "run `tulle up`")]
