"""A cloud provider's network for one server, and the guide that sets such a server up."""

import re
import textwrap
from pathlib import Path

from lab.lab import Lab
from lab.nat import Kind, Nat

_PAGE = Path(__file__).parents[1] / "docs/kubernetes.md"


def _guide() -> str:
    return _PAGE.read_text().partition("\n## Nodes behind NAT\n")[2].partition("\n## ")[0]


def guide_commands(containing: str) -> str:
    """The one shell block of the guide that has this text."""
    blocks = re.findall(r"```sh\n(.*?) *```", _guide(), re.DOTALL)
    (block,) = (block for block in blocks if containing in block)
    return textwrap.dedent(block)


def guide_firewall() -> str:
    """nftables rules that admit only replies, and the ports of the guide's first step."""
    (step,) = re.findall(r"^1\. .*", _guide(), re.MULTILINE)
    ports = [f"{protocol} dport {port} accept" for port, protocol in re.findall(r"(\d+)/(tcp|udp)", step)]
    return "; ".join(["ct state established,related accept", *ports, "drop"])


class Cloud(Nat):
    """1:1 NAT to ``server`` with the guide's firewall. Packets to the homes' addresses are forbidden."""

    server = "172.31.0.2"

    def __init__(self, lab: Lab, number: int) -> None:
        super().__init__(lab, "cloud", number, Kind.FULL_CONE, lan="172.31.0.1/24")

    def apply(self) -> None:
        self.nft(f"""table ip nat
            delete table ip nat
            table ip nat {{
            chain abuse {{ type filter hook prerouting priority -300; ip daddr 192.168.0.0/16 counter drop; }}
            chain into {{ type nat hook prerouting priority -100
                ip daddr {self.outside} dnat to {self.server}; }}
            chain firewall {{ type filter hook forward priority 0
                oifname "outside" accept; {guide_firewall()}; }}
            chain out {{ type nat hook postrouting priority 100
                ip saddr {self.server} snat to {self.outside}; }}
            }}""")

    def forbidden_packets(self) -> int:
        listing = self.run("nft", "list", "chain", "ip", "nat", "abuse").stdout
        return int(listing.partition("packets ")[2].split()[0])
