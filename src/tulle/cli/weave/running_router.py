"""Makes ``tulle init`` and ``tulle join`` refuse a host that Weave Net still uses."""

from tulle.errors import UserError
from tulle.host.netlink import interfaces

_INTERFACES = ("vethwe-bridge", "vethwe-pcap", "vxlan-6784")
"""Each of Weave Net's three kinds of bridge has one of these interfaces (net/bridge.go in Weave Net 2.8).

They remain after ``weave stop``. That is wanted here, because the other peers then still reserve this host's
addresses.
"""


def refuse_beside_weave_net() -> None:
    """Raise UserError if this host has Weave Net's bridge."""
    if interfaces.index_of("weave") is not None and any(map(interfaces.index_of, _INTERFACES)):
        raise UserError(
            "Weave Net uses this host; to migrate, remove its containers, run Weave Net's `weave reset`, and"
            " then `tulle join` with the address of another Weave Net host. The manual's page \"Migrate to"
            ' tulle" has all steps'
        )
