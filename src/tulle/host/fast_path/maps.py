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
    """A neighbour that may use the fast path: the index of its uplink, and the bytes before the IP header
    there.

    ``departed`` is for ``status``. The eBPF program sets it to 1 once a tunnel packet on the regular path has
    left the uplink unencrypted and unfragmented. Only then can the fast path copy that packet's headers.
    """

    uplink: int
    link_header: int
    departed: int = 0


IPSEC_CHANGES, IPSEC_SURVEYED = 0, 1
"""The keys of ``IPSEC_COUNTS``. An eBPF program counts the changes of the IPsec policies in
``IPSEC_CHANGES``. The fast path is off until the daemon has checked the policies, and copied that count to
``IPSEC_SURVEYED``.
"""

IPSEC_COUNTS = Layout("ipsec_counts", number("I", int), number("I", int))
SETTINGS = Layout("fast_settings", number("I", int), fields("IIII", Settings))
NEIGHBOURS = Layout("fast_neighbours", Codec(4, socket.inet_aton, socket.inet_ntoa), fields("III", Neighbour))
