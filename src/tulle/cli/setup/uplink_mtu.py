"""Chooses the containers' MTU for a new cluster, so that encrypted packets fit the first host's uplinks."""

from tulle.host.sockets.path_mtu import path_mtu
from tulle.mtu import DEFAULT_MTU, fitting_mtu
from tulle.resources.egress import INTERNET, examples

_IPV6_MINIMUM = 1280
"""Below this, containers could not have IPv6, which is worse than fragments."""


def lower_mtu() -> str | None:
    """The MTU that fits the default routes of both IP versions; None if the default MTU does."""
    uplinks = ((path_mtu(str(address)), address.version == 6) for address in examples(INTERNET))
    fitting = min((fitting_mtu(mtu, ipv6=ipv6) for mtu, ipv6 in uplinks if mtu), default=DEFAULT_MTU)
    return str(max(fitting, _IPV6_MINIMUM)) if fitting < DEFAULT_MTU else None
