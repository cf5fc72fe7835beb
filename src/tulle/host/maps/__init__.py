"""Typed access to the eBPF maps of policy, anti-spoofing, egress, connections, multicast and traffic.

Each module mirrors the layouts of a header in ``host/bpf``, and must change together with it. The maps stay
in force without the daemon, so a new daemon finds the previous daemon's entries in them.
"""
