"""The daemon options that a new host gets from its cluster."""

from collections.abc import Mapping

SHARED = ("port", "mtu", "ipalloc_range", "dns_domain", "container_ipv6", "trusted_subnets")
"""These have the same value on all hosts."""
LEARNED = ("mtu", "ipalloc_range", "dns_domain", "container_ipv6")
"""The shared options that ``join`` takes from the cluster. Only a user turns encryption off for a subnet."""
PORT_LIMITS = ("published_addresses", "published_ports")
"""A new host starts with these too, but they may differ between hosts."""
INHERITED = ("container_ipv6", "weave_net_peers", *PORT_LIMITS)
"""The daemon itself takes these from the cluster, however it is started, and stores them as its defaults."""


def as_settings(options: Mapping[str, str]) -> dict[str, str | None]:
    """The environment variables that give a new host's service these options, which are keyed by flag."""
    settings: dict[str, str | None] = {}
    for option, value in options.items():
        if value:
            settings["TULLE_" + option.removeprefix("--").replace("-", "_").upper()] = value
        else:  # an empty variable has no effect, unlike an empty option
            settings["TULLE_OPTIONS"] = f"{settings.get('TULLE_OPTIONS') or ''} {option} ''".lstrip()
    return settings
