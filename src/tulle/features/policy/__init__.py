"""Network policy: allow rules for the inbound connections of containers.

A policy is stored and enforced only on the host of its container, so nothing is gossiped. ``enforcer`` writes
the eBPF maps, which stay in force without the daemon. A container whose policy is not known yet, or cannot be
read, accepts nobody.
"""
