"""Configures the kernel's WireGuard device, whose peers are the other hosts and the VPN clients.

The device, its peers and its routes stay when the daemon stops. Frames that are meant for WireGuard must
never leave unencrypted, even if the device is removed: see ``device``.
"""
