"""The names that Weave Net's scripts and containers expect, and which a new host of its cluster gets."""

from collections.abc import Mapping

WEAVE_DOMAIN = "weave.local"
WEAVE_NAMES = {"bridge": "weave", "interface": "ethwe", "plugin_name": "weave"}
"""The options for the bridge, the containers' interface and the shared network, by field."""
WEAVE_FLAGS = "--bridge weave --interface ethwe --plugin-name weave"
"""The same options as flags, for a daemon that is started by hand."""


def names_for_domain(domain: object) -> Mapping[str, str]:
    """Weave Net's names if the cluster has its DNS domain, which outlasts the last Weave Net peer."""
    return WEAVE_NAMES if str(domain).lower().rstrip(".") == WEAVE_DOMAIN else {}
