"""Which of the daemon's options a new host gets from its cluster. Options are listed by field name."""

from collections.abc import Mapping

SHARED = ("port", "mtu", "ipalloc_range", "dns_domain", "container_ipv6", "trusted_subnets")
"""The options that should have the same value on all hosts."""
LEARNED = ("mtu", "ipalloc_range", "dns_domain", "container_ipv6")
"""The part of ``SHARED`` that ``tulle join`` takes from the cluster.

``trusted_subnets`` is not among them, because only a user may turn encryption off for a subnet.
"""
PORT_LIMITS = ("published_addresses", "published_ports")
"""The limits on published ports. A new host starts with its cluster's, but they may differ between hosts."""
INHERITED = ("container_ipv6", "weave_net_peers", *PORT_LIMITS)
"""The options that a new daemon fetches from its cluster by itself, no matter which command started it.

The daemon stores the values, and uses them as its defaults.
"""


def as_settings(options: Mapping[str, str]) -> dict[str, str | None]:
    """Convert options to the environment variables of a new host's service.

    For example, ``{"--mtu": "1300"}`` becomes ``{"TULLE_MTU": "1300"}``.
    """
    settings: dict[str, str | None] = {}
    for option, value in options.items():
        if value:
            settings["TULLE_" + option.removeprefix("--").replace("-", "_").upper()] = value
        else:  # an empty variable would be ignored, so pass the empty value as an option
            settings["TULLE_OPTIONS"] = f"{settings.get('TULLE_OPTIONS') or ''} {option} ''".lstrip()
    return settings
