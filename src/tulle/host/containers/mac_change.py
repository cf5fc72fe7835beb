"""Changes the MAC address of a container's interface while the container runs.

IPv4 connections continue, as they depend on IP addresses only.
"""

from ipaddress import IPv6Address, ip_address

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.networks.ipv6 import link_local_address


def change_mac(index: int, mac: str) -> bool:
    """Change the MAC address of a link in the calling thread's namespace. Raises KernelRefused.

    This also replaces the IPv6 link-local address, which the kernel derived from the old MAC address. And it
    restores the link's permanent neighbour entries, because the kernel flushes all entries at the change
    (``arp_netdev_event`` in Linux 6.12's net/ipv4/arp.c). Returns False if the link already had ``mac``.
    """
    with Rtnl() as rtnl:
        current = rtnl.link(index).mac
        if current == mac:
            return False
        former = link_local_address(current)
        there = {IPv6Address(message.ip) for message in rtnl.dump(netlink.list_ipv6_addresses(index))}
        neighbours = [
            netlink.permanent_neighbour(index, ip_address(entry.ip), entry.mac)
            for entry in rtnl.dump(netlink.list_neighbours(index))
            if entry.is_permanent
        ]
        rtnl.send([netlink.set_link(index, mac=mac), *neighbours])
        if former in there:
            for request in netlink.replace_link_local(index, former, link_local_address(mac)):
                rtnl.send([request])  # one at a time, so that the old address stays after an error
    return True
