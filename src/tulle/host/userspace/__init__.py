"""The fallback data path for machines without eBPF: the daemon switches frames between a TAP device on the
bridge and the sleeve.

It follows the same forwarding rules as the eBPF programs, but supports no isolated networks, and forwards
nothing while the daemon is stopped.
"""
