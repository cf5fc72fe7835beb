"""Weave Net's names for the bridge, the interface, the network and the DNS domain.

Scripts and containers that were set up for Weave Net expect these names. So a new host uses them if it joins
a cluster that has migrated from Weave Net.
"""

from collections.abc import Mapping

WEAVE_DOMAIN = "weave.local"
WEAVE_NAMES = {"bridge": "weave", "interface": "ethwe", "plugin_name": "weave"}
"""The options for the bridge, the containers' interface and the shared network, by field."""
WEAVE_FLAGS = "--bridge weave --interface ethwe --plugin-name weave"
"""``WEAVE_NAMES`` as flags, for a daemon that the user starts by hand."""


def names_for_domain(domain: object) -> Mapping[str, str]:
    """``WEAVE_NAMES`` if the cluster has Weave Net's DNS domain; otherwise empty.

    The domain identifies a migrated cluster even after its last Weave Net peer is gone.
    """
    return WEAVE_NAMES if str(domain).lower().rstrip(".") == WEAVE_DOMAIN else {}
