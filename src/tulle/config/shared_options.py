"""The options of ``launch`` that have the same value on all hosts of a cluster."""

from collections.abc import Mapping

SHARED = ("port", "mtu", "ipalloc_range", "dns_domain", "trusted_subnets")


def as_settings(options: Mapping[str, str]) -> dict[str, str | None]:
    """The settings of a new host's service for these options, by their names on the command line."""
    settings: dict[str, str | None] = {}
    for option, value in options.items():
        if value:
            settings["TULLE_" + option.removeprefix("--").replace("-", "_").upper()] = value
        else:  # an empty variable has no effect, unlike an empty option
            settings["TULLE_OPTIONS"] = f"{settings.get('TULLE_OPTIONS') or ''} {option} ''".lstrip()
    return settings
