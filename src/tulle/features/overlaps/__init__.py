"""Keeps isolated networks with overlapping subnets apart in the IP stack of this host.

Between containers, the MAC address tells the network. But routing, conntrack and the neighbour table know
only IP addresses, so on each host an address belongs to one network (``networks/overlaps.py``).
"""
