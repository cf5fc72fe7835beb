"""Restarts the daemon's container when it no longer sees the network namespaces of new pods.

`ip netns add` of iproute2 7 (since its commit 82c8b9fe511e) covers the node's /run/netns with a mount in a
new peer group, from which nothing propagates to running containers. Only a new container gets that mount.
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
        """Raises UserError if the daemon exits. The kubelet restarts it, and repeats the pod's setup."""
        if is_bare_mount_point(mounted(namespace)) and _mount_ids() != self._at_start:
            reason = f"another process has mounted {NAMED_NAMESPACES} again, so tulle restarts"
            log.warning("%s", reason)
            signal.raise_signal(signal.SIGTERM)
            raise UserError(f"{reason}; try again", 503)


def _mount_ids() -> set[bytes]:
    mounts = map(bytes.split, Path("/proc/self/mountinfo").read_bytes().splitlines())
    return {ident for ident, _, _, _, mount_point, *_ in mounts if mount_point == bytes(NAMED_NAMESPACES)}
