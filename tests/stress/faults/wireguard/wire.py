"""Counts what passes a switch, in its kernel: a capture would not keep up with the traffic."""

import json
from collections import Counter

from lab.switch import Switch

PATTERN = "5a"
"""Every byte of the containers' payload, so that it is found behind any headers."""

_WIREGUARD_DATA = "meta l4proto udp meta length > 1000 @th,64,16 0x0400"
_KINDS = {
    "plaintext": f"@nh,1600,128 0x{PATTERN * 16}",
    "direct": f"{_WIREGUARD_DATA} @th,80,16 0",
    "relayed": f"{_WIREGUARD_DATA} @th,80,16 != 0",
    "sleeve": "meta l4proto udp meta length > 300 @th,64,16 != 0x0400",
    "unmeasured": "udp length 556",  # the sleeve's datagrams while it does not know the path MTU
}


class Wire:
    """Sees packets before the switch's faults do."""

    def __init__(self, switch: Switch) -> None:
        self._switch = switch
        counters = "\n".join(f"counter {kind} {{ }}" for kind in _KINDS)
        rules = "\n".join(f'{conditions} counter name "{kind}"' for kind, conditions in _KINDS.items())
        hook = "type filter hook prerouting priority 0;"
        switch.nft(f"table bridge wire {{\n{counters}\nchain seen {{ {hook}\n{rules}\n}}\n}}")

    def packets(self) -> Counter[str]:
        """By kind, since the start."""
        listed = json.loads(self._switch.run("nft", "--json", "list", "counters").stdout)["nftables"]
        counters = [entry["counter"] for entry in listed if "counter" in entry]
        return Counter({counter["name"]: counter["packets"] for counter in counters})
