"""Container networks in the daemon: isolated networks, their addresses, and anti-spoofing.

Network definitions and this host's advertisements are gossiped. In the kernel, ``anti_spoofing`` writes the
source addresses that each container may use, and ``host_routes`` reserves the subnets of other hosts.
"""
