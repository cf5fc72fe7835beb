"""Decides for which neighbours tunnel packets may skip the host's IP stack (``host/bpf/fast_path.h``).

On this fast path, eBPF programs add and remove the VXLAN headers themselves. Here a neighbour is a host with
a direct tunnel, and its *uplink* is the interface through which that tunnel leaves. The package attaches two
programs to each uplink, and lists the allowed neighbours in a map. The programs and the map stay when the
daemon stops.

The *regular path*, through the VXLAN device and the IP stack, always works. So any doubt or error turns the
fast path off, and ``status`` shows the reason.
"""
