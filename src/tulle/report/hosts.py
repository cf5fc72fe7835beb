"""What the state of a host means to users: its word in ``host ls`` and on the map, and its problem code."""

from tulle.problems import Code
from tulle.report.schema import HostReport

_KERNEL_ONLY = {"no daemon": Code.DAEMON_UNREACHABLE, "hung": Code.DAEMON_HUNG}
"""The states in which a host's containers are reachable, and its daemon is not."""


def listed_state(host: HostReport) -> str:
    """One of "connected", "no daemon" and "unreachable"."""
    if host.state in _KERNEL_ONLY:
        return "no daemon"
    return "connected" if host.connected and host.state in ("up", "suspect") else "unreachable"


def absence_code(host: HostReport) -> Code:
    """The problem of an owner of addresses that is not connected."""
    if host.role == "expelled":
        return Code.ADDRESSES_STRANDED
    return _KERNEL_ONLY.get(host.state, Code.HOST_UNREACHABLE)
