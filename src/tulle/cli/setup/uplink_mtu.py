"""Checks whether the containers' MTU fits this host's uplink."""

from tulle.host.sockets.path_mtu import path_mtu
from tulle.mtu import fitting_mtu
from tulle.resources.egress import INTERNET, examples


def uplink_note(mtu: int) -> str:
    """Advice if WireGuard's packets do not fit the default route; "" if they do, or there is none."""
    for address in examples(INTERNET):
        if (uplink := path_mtu(str(address))) is None:
            continue
        fitting = fitting_mtu(uplink, ipv6=address.version == 6)
        if mtu <= fitting:
            return ""
        return (
            f"note: the uplink has an MTU of {uplink}, so encrypted packets would be fragmented; run"
            f" `tulle set --mtu {fitting}` before you add hosts"
        )
    return ""
