"""Everything that touches this machine: netlink, namespaces, eBPF, nftables, sockets and the state file.

The pure packages decide what should happen, and this package makes the kernel do it. Most kernel objects stay
when the daemon stops, so that containers remain connected; the next daemon takes them over. ``reconcile``
restores objects that other processes change.
"""
