"""Makes a host's veth receive packets like the network card of a server."""

import socket

from lab.host import Host
from lab.switch import Switch

_COALESCE_INTERRUPTS = "mount -t sysfs sysfs /sys; echo 2000000 >/sys/class/net/eth0/gro_flush_timeout"
_SO_TIMESTAMPING, _RX_SOFTWARE = 37, 8


def merge_datagrams(host: Host, switch: Switch, *features: str) -> None:
    """Turn on GRO and these further features of ethtool. The host is plugged into ``switch``."""
    switch.run("ethtool", "-K", host.switch_port, "tso", "off")  # or a veth skips GRO
    for feature in ("gro", *features):
        host.run("ethtool", "-K", "eth0", feature, "on")
    host.run("unshare", "--mount", "sh", "-ec", _COALESCE_INTERRUPTS)


def receive_timestamps(host: Host) -> socket.socket:
    """While this socket is open, the kernel stamps all received packets, as it does for chrony."""
    holder = host.socket()
    holder.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPING, _RX_SOFTWARE)
    return holder
