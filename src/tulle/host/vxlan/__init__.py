"""The kernel data path: creates the VXLAN device, loads the eBPF programs, and writes the forwarding tables.

The device, programs and maps keep forwarding when the daemon stops. The next daemon reuses the maps, and
replaces the programs without losing a frame.
"""
