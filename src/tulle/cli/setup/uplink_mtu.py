"""Chooses the containers' MTU for a new cluster, so that encrypted packets fit the hosts' uplinks."""

from tulle.host.sockets.path_mtu import path_mtu
from tulle.mtu import fitting_mtu
from tulle.resources.egress import INTERNET, examples

_IPV6_MINIMUM = 1280
"""Below this, containers could not have IPv6, which is worse than fragments."""
_FITS_ETHERNET = fitting_mtu(1500, ipv6=True)
"""All hosts must have the same MTU, so the first host leaves room for later hosts with an IPv6 underlay."""


def lower_mtu() -> str | None:
    """The MTU that fits the default routes of both IP versions; None if this host has no default route."""
    uplinks = ((path_mtu(str(address)), address.version == 6) for address in examples(INTERNET))
    fitting = [fitting_mtu(mtu, ipv6=ipv6) for mtu, ipv6 in uplinks if mtu]
    return str(max(min(_FITS_ETHERNET, *fitting), _IPV6_MINIMUM)) if fitting else None
