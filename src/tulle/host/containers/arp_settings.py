"""Keeps ARP between containers and their host working, even if the host has strict ARP settings.

A new container inherits the settings of its host (``devinet_init_net`` in Linux 6.12's net/ipv4/devinet.c).
Security guides recommend two that cause trouble. With ``arp_ignore=2``, a container ignores ARP requests from
the DNS server's address, which is in none of its subnets. With ``drop_gratuitous_arp=1``, it does not notice
that an address has moved.
"""

from tulle.host.netlink import sysctl


def relax(interface: str) -> None:
    """Relax both settings for this interface. The calling thread is in the container."""
    for link in ("all", interface):  # the kernel applies the stricter of the two
        settings = f"ipv4/conf/{link}"
        sysctl.write({f"{settings}/drop_gratuitous_arp": "0"})
        if sysctl.read(f"{settings}/arp_ignore") not in ("0", "1"):
            sysctl.write({f"{settings}/arp_ignore": "1"})
