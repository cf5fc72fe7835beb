"""Sends the packets that renew and end the lease of the containers' DNS redirection.

Each container's nftables rules redirect its queries only while the daemon keeps renewing this lease. So a
container returns to its own DNS servers when the daemon is gone.

The packets are sent directly on each host-side veth, so no other host gets them, and no namespace has to be
entered. The nftables rules in each container (``redirect_rules``) tell a renewal from an end by the
destination port.
"""

import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address

from tulle.datapath.checksum import checksum
from tulle.host.bpf.layout import FROM_DAEMON
from tulle.host.concurrency.threads import close_in_background
from tulle.host.dns.redirect_rules import ENDED, RENEWED
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.netlink.own_interfaces import is_container_veth
from tulle.networks.mac_address import mac_bytes

_IPV4 = 0x0800
_BROADCAST, _BROADCAST_MAC = IPv4Address("255.255.255.255"), "ff:ff:ff:ff:ff:ff"


class Lease:
    def __init__(self, resolver: IPv4Address, mac: str) -> None:
        """``resolver`` and ``mac`` are the packets' source. ``mac`` must be the bridge's MAC address, because
        containers on isolated networks would not get the packets otherwise.
        """
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, 0)
        self._socket.setblocking(False)
        # By this priority, the eBPF programs let the packets pass whatever the container's policy is.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, FROM_DAEMON)
        self._renewal, self._end = packet(resolver, mac, RENEWED), packet(resolver, mac, ENDED)

    def renew(self) -> None:
        """Keep the redirection for another ``redirect_rules.LEASE`` seconds."""
        self._send(self._renewal)

    def end(self) -> None:
        """Begin the grace period: queries stay redirected for some seconds, in case a new daemon starts."""
        self._send(self._end)

    def close(self) -> None:
        close_in_background(self._socket.detach())

    def _send(self, frame: bytes) -> None:
        for _, name in socket.if_nameindex():
            if is_container_veth(name):
                with suppress(OSError):  # removed, or not up yet; the next packet comes soon
                    self._socket.sendto(frame, (name, _IPV4))


def packet(resolver: IPv4Address, mac: str, port: int) -> bytes:
    """An empty UDP broadcast from the resolver to a port."""
    udp = struct.pack("!HHHH", REDIRECTED_DNS, port, 8, 0)  # source and destination port, length, no checksum
    # The IPv4 header up to its checksum: version and header length, TOS, length, ID, fragment, TTL, protocol.
    head = struct.pack("!BBHHHBB", 0x45, 0, 20 + len(udp), 0, 0, 1, socket.IPPROTO_UDP)
    addresses = resolver.packed + _BROADCAST.packed
    ethernet = mac_bytes(_BROADCAST_MAC) + mac_bytes(mac) + struct.pack("!H", _IPV4)
    return ethernet + head + checksum(head + addresses).to_bytes(2) + addresses + udp
