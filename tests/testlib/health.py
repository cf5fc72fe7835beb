"""The last step of each test of a guide: a reader who has followed it is left with no problems."""

from functools import partial

from lab import Host, wait_until
from lab.debian import Debian

CHECK = "tulle status --check --ignore host-overloaded"
"""The hosts of a lab share the machine's CPUs."""


def assert_healthy(*hosts: Host | Debian) -> None:
    """``tulle status --check`` passes on each host, once temporary problems have ended."""
    for host in hosts:
        wait_until(partial(_check, host), 30, "`tulle status --check` passes", interval=1)


def _check(host: Host | Debian) -> object:
    return host.sh(CHECK) if isinstance(host, Debian) else host.tulle(*CHECK.split()[1:])
