"""The default MTU of containers, which ``--mtu`` overrides."""

DEFAULT_MTU = 1376
"""Weave Net's value. With VXLAN inside WireGuard, such packets take 1486 bytes over IPv4, and fit into the
usual 1500."""
