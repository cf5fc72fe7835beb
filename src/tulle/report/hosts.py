"""Translates a host's state for users: into its word in ``host ls`` and the map, and into a problem code."""

from tulle.problems import Code
from tulle.report.schema import HostReport

_KERNEL_ONLY = {"no daemon": Code.DAEMON_UNREACHABLE, "hung": Code.DAEMON_HUNG}
"""The states in which a host's containers are reachable but its daemon is not, with their problem codes."""


def listed_state(host: HostReport) -> str:
    """One of "connected", "no daemon" and "unreachable"."""
    if host.state in _KERNEL_ONLY:
        return "no daemon"
    return "connected" if host.connected and host.state in ("up", "suspect") else "unreachable"


def absence_code(host: HostReport) -> Code:
    """The problem code for a host that owns addresses and is not connected."""
    if host.role == "expelled":
        return Code.ADDRESSES_STRANDED
    return _KERNEL_ONLY.get(host.state, Code.HOST_UNREACHABLE)
