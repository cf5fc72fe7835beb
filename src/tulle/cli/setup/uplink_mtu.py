"""Chooses the containers' MTU for a new cluster, so that encrypted packets fit the hosts' uplinks."""

from tulle.host.sockets.path_mtu import path_mtu
from tulle.mtu import fitting_mtu
from tulle.resources.egress import INTERNET, examples

_IPV6_MINIMUM = 1280
"""The smallest MTU that IPv6 allows. It is better to fragment packets than to take IPv6 from containers."""
_FITS_ETHERNET = fitting_mtu(1500, ipv6=True)
"""All hosts must have the same MTU, so the first host leaves room for later hosts with an IPv6 underlay."""


def lower_mtu() -> str | None:
    """The value for ``--mtu`` that fits this host's IPv4 and IPv6 default routes; None if it has neither.

    It lies between ``_IPV6_MINIMUM`` and ``_FITS_ETHERNET``.
    """
    uplinks = ((path_mtu(str(address)), address.version == 6) for address in examples(INTERNET))
    fitting = [fitting_mtu(mtu, ipv6=ipv6) for mtu, ipv6 in uplinks if mtu]
    return str(max(min(_FITS_ETHERNET, *fitting), _IPV6_MINIMUM)) if fitting else None
