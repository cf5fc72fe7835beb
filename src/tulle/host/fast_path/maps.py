"""The keys and values of the fast path's eBPF maps that the daemon writes, as in ``fast_path.h``."""

import socket
from typing import NamedTuple

from tulle.host.bpf.map import Codec, Layout, fields, number


class Settings(NamedTuple):
    """The UDP port of the tunnels, and the range from which the VXLAN device takes source ports.

    ``uses_last_port``: 1 if the range includes its last port. That depends on the kernel's version, so the
    eBPF program observes it and sets the field.
    """

    port: int
    first_source_port: int
    last_source_port: int
    uses_last_port: int = 0


class Neighbour(NamedTuple):
    """The index of the uplink to a neighbour, and the length of its link headers.

    ``departed`` is for `status`. The eBPF program sets it once a regular tunnel packet has left the uplink
    unencrypted and unfragmented, so that the fast path can copy its headers.
    """

    uplink: int
    link_header: int
    departed: int = 0


IPSEC_CHANGES, IPSEC_SURVEYED = 0, 1
"""Keys of ``IPSEC_COUNTS``. The kernel counts changes of the IPsec policies, and the fast path is off until
the daemon has written the same number."""

IPSEC_COUNTS = Layout("ipsec_counts", number("I", int), number("I", int))
SETTINGS = Layout("fast_settings", number("I", int), fields("IIII", Settings))
NEIGHBOURS = Layout("fast_neighbours", Codec(4, socket.inet_aton, socket.inet_ntoa), fields("III", Neighbour))
