"""Runs the demo without root, as root of a user namespace."""

import os
import subprocess
import sys
from typing import NoReturn

_PRIVATE_DIRECTORIES = """
mount -t tmpfs demo /run
tar -C / -c --ignore-failed-read --exclude=resolv.conf etc 2>/dev/null | tar -C /run -x --no-same-owner
mount --bind /run/etc /etc
touch /etc/resolv.conf
exec "$@"
"""
"""The lab writes to /run and /etc."""
_ENTER = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-ec", _PRIVATE_DIRECTORIES, "sh"]
_TRIAL = """
import asyncio, sys
from lab import machine
from tulle.errors import UserError
from tulle.host import kernel_features
if reason := machine.missing():
    sys.exit(f"the demo {reason}")
try:
    asyncio.run(kernel_features.require())
except UserError as error:
    sys.exit(str(error))
"""


def obstacle() -> str:
    """Why real daemons cannot run in a user namespace here; "" if they can."""
    command = [*_ENTER, sys.executable, "-c", _TRIAL]
    try:
        trial = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return "the program unshare is missing"
    if trial.returncode == 0:
        return ""
    return trial.stderr.strip().rpartition("\n")[2] or f"the trial exited with status {trial.returncode}"


def restart_inside() -> NoReturn:
    """Replace this process with the same command in a new user namespace."""
    os.execvp(_ENTER[0], [*_ENTER, sys.executable, *sys.argv])
