"""Restarts the daemon's container when it no longer sees the network namespaces of new pods.

The daemon sees those namespaces as mounts in the node's /run/netns, which propagate into its container. `ip
netns add` of iproute2 7 (since its commit 82c8b9fe511e) breaks that: it covers /run/netns with a mount in a
new peer group, from which nothing propagates to running containers. Only a new container sees the contents of
the new mount.
"""

import logging
import signal
from pathlib import Path

from tulle.errors import UserError
from tulle.host.containers.sandbox_files import NAMED_NAMESPACES, is_bare_mount_point, mounted

log = logging.getLogger(__name__)


class NamespaceMount:
    def __init__(self) -> None:
        self._at_start = _mount_ids()

    def exit_if_hidden(self, namespace: Path) -> None:
        """If a new mount of /run/netns hides this pod's ``namespace``, stop the daemon and raise UserError.

        The kubelet then restarts the daemon, and retries the pod's setup.
        """
        if is_bare_mount_point(mounted(namespace)) and _mount_ids() != self._at_start:
            reason = f"another process has mounted {NAMED_NAMESPACES} again, so tulle restarts"
            log.warning("%s", reason)
            signal.raise_signal(signal.SIGTERM)
            raise UserError(f"{reason}; try again", 503)


def _mount_ids() -> set[bytes]:
    """The IDs of the mounts at /run/netns."""
    mounts = map(bytes.split, Path("/proc/self/mountinfo").read_bytes().splitlines())
    return {ident for ident, _, _, _, mount_point, *_ in mounts if mount_point == bytes(NAMED_NAMESPACES)}
