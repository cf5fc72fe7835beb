"""Puts the tunnels of ``vxlan_lab`` into WireGuard."""

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field

from lab import Lab
from netns.vxlan_lab import BRIDGE, MTU, Node, close_paths, full_mesh, open_path
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.wireguard import WireguardPeer, inside_address
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.vxlan.device import KernelPath
from tulle.host.wireguard.device import Wireguard
from tulle.node.nat_traversal.agreement import public_key
from tulle.node.wireguard_keys import private_key


@dataclass
class EncryptedNode(Node):
    """A host that others reach at its address inside WireGuard."""

    path: KernelPath = field(init=False)
    seed: bytes = field(default_factory=lambda: secrets.token_bytes(32))
    device: Wireguard = field(init=False)

    @property
    def public(self) -> bytes:
        return public_key(private_key(self.seed))

    @property
    def ip(self) -> str:
        return inside_address(self.public)

    def start(self, others: Sequence[EncryptedNode], underlay: str) -> None:
        """``underlay``: what the numbers of hosts are added to, to make their addresses outside."""
        self.device = Wireguard(BRIDGE, private_key(self.seed), 6783, MTU)
        peers = {
            WireguardPeer(one.public, one.ip, UdpAddress(f"{underlay}{one.number}", 6783)) for one in others
        }

        async def guard() -> None:
            firewall = Firewall(FirewallConfig(BRIDGE, wireguard=self.device.name))
            await firewall.start()
            await firewall.set_peers([one.ip for one in others])
            await firewall.stop()

        self.host.inside(lambda: asyncio.run(guard()))
        self.host.inside(self.device.start)
        self.host.inside(lambda: self.device.use(peers))
        self.path = open_path(self.host, wireguard=self.device.address)


def make_encrypted(lab: Lab, count: int, underlay: str = "10.99.0.") -> list[EncryptedNode]:
    """Hosts that all reach each other, with a container each."""
    nodes = [EncryptedNode(host) for host in lab.make_hosts(count)]
    lab.at_end(close_paths)
    for node in nodes:
        if ":" in underlay:
            node.host.ip(f"address add {underlay}{node.number}/64 dev eth0 nodad")
        elif underlay != "10.99.0.":
            node.host.ip(f"address add {underlay}{node.number}/24 dev eth0")
        node.start([one for one in nodes if one is not node], underlay)
    full_mesh(nodes)
    for node in nodes:
        node.container()
    return nodes
