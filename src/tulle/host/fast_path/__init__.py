"""Decides for which neighbours tunnel packets may skip the host's IP stack (``host/bpf/fast_path.h``).

It attaches two eBPF programs to each uplink that reaches a neighbour, and lists the allowed neighbours in a
map. Both stay when the daemon stops. The regular path is complete without them, so any doubt or error turns
the fast path off, with a reason for the status.
"""
