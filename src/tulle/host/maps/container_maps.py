"""The maps that control the traffic of each container: anti-spoofing, policy, quarantine, egress, DNS."""

from collections.abc import Callable
from typing import Any

from tulle.host.bpf.map import Layout, Map
from tulle.host.maps import connections
from tulle.host.maps.anti_spoofing import GUARDED, GUARDS, OWNED, AntiSpoofingMaps, RuleState
from tulle.host.maps.dns_cache import DNS_CACHE_MAPS, DnsCacheMaps
from tulle.host.maps.egress import CLIENTS, GATEWAYS, STANDBY, EgressMaps
from tulle.host.maps.policy import RULE_MAPS, PolicyMaps
from tulle.host.maps.quarantine import QUARANTINE, AllowedPeers
from tulle.host.maps.veth_egress import NEEDS_EGRESS, VethEgress

KEPT_BY_VETHS = {
    *(layout.name for layout in (GUARDS, GUARDED, OWNED, GATEWAYS, STANDBY, CLIENTS)),
    *RULE_MAPS,
    *DNS_CACHE_MAPS,
    connections.TRACKED,
    connections.EXPIRY_QUEUE,
}
"""The names of the maps that a new daemon takes over from the programs on host-side veths. These programs
keep the maps alive even if the VXLAN device is removed.
"""


class ContainerMaps:
    """Opens these eBPF maps together, and makes the changes that must also apply to existing flows.

    The programs cache their verdict for each flow. ``invalidate_flows`` makes them forget these verdicts.
    """

    def __init__(
        self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]], invalidate_flows: Callable[[], None]
    ) -> None:
        self.guard = AntiSpoofingMaps(open_map(GUARDS), open_map(GUARDED), open_map(OWNED))
        """Besides anti-spoofing, it stores whether each veth has allow rules. ``rules`` has the rules."""
        self.rules = PolicyMaps(open_map)
        self.egress = EgressMaps(open_map)  # routes to egress gateways and VPN clients
        self.dns_cache = DnsCacheMaps(open_map)
        self.veth_egress = VethEgress(open_map(NEEDS_EGRESS), invalidate_flows)
        """The veths whose qdisc the bypass must not skip. This is unrelated to ``egress``."""
        self._quarantine = open_map(QUARANTINE)
        self.quarantined: AllowedPeers = dict(self._quarantine.items())
        """A copy of that map: by a container's MAC address, the short ids of the hosts that it may reach."""
        self._invalidate_flows = invalidate_flows

    def set_rule_state(self, ifindex: int, state: RuleState) -> None:
        """Turn the rules of the container at a veth on or off, even for existing flows. Raises OSError."""
        if self.guard.rules_at(ifindex) is not state:
            self.guard.set_rules(ifindex, state)
            self._invalidate_flows()

    def quarantine(self, wanted: AllowedPeers) -> None:
        """Replace all quarantines by ``wanted``, even for existing flows. Raises OSError."""
        if wanted == self.quarantined:
            return
        for mac, short_ids in wanted.items():
            if self.quarantined.get(mac) != short_ids:
                self._quarantine.set(mac, short_ids)
        for mac in self.quarantined.keys() - wanted.keys():
            self._quarantine.delete(mac)
        self._invalidate_flows()
        self.quarantined = wanted
