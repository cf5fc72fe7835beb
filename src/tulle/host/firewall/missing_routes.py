"""Tells containers immediately that their host has no route to an address.

A host can have IPv4 or IPv6 alone, and containers have a default route for both. Applications then try the
next address of a name as soon as they get an error. The kernel's own error does not arrive: it would need a
route to the container, its number is limited, and a TCP socket ignores it in the first moment. So connections
are reset.
"""

import errno
import logging
from dataclasses import dataclass
from typing import ClassVar

from tulle.host.firewall import nft
from tulle.host.firewall.expressions import Expression, bits, field, match, meta, route
from tulle.host.firewall.owned_table import OwnedTable
from tulle.host.netlink.requests import Rtnl

_FAMILY, _TABLE = "netdev", "tulle"
_SYN = 2
_MISSING = (errno.ENOENT, errno.EOPNOTSUPP, errno.EAFNOSUPPORT, errno.EINVAL)
"""The errors of a kernel that does not know the table's family or an expression."""
_UNSUPPORTED: list[OSError] = []
"""Such an error, after the first attempt."""

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class RejectTable:
    """The nftables table for packets from a bridge: a ``KernelObject``.

    The rules need Linux 5.11 with ``CONFIG_NFT_REJECT_NETDEV``, which Debian 12 and 13 lack.
    """

    bridge: str
    kind: ClassVar[str] = "firewall"

    def __str__(self) -> str:
        return f"the nftables table {_FAMILY} {_TABLE}"

    def difference(self, rtnl: Rtnl) -> str:
        table = OwnedTable(_TABLE, _FAMILY)  # a new one can only count the rules
        table.expect(commands(self.bridge))
        return "" if _UNSUPPORTED else table.difference()

    def restore(self, rtnl: Rtnl) -> None:
        try:
            nft.apply_here(commands(self.bridge))
        except OSError as error:
            if error.errno not in _MISSING:
                raise
            _UNSUPPORTED.append(error)
            log.debug("this kernel cannot reject packets in the nftables family netdev: %s", error.strerror)


def forget() -> None:
    """Remove the table. Blocking. Raises OSError."""
    OwnedTable(_TABLE, _FAMILY).remove()


def commands(bridge: str) -> list[nft.Command]:
    """The commands that replace the table."""
    chain = nft.Chain("answers", "ingress", device=bridge)
    return nft.whole_table(_TABLE, [chain], [(chain.name, "", rule) for rule in _rules()], family=_FAMILY)


def _rules() -> list[list[Expression]]:
    to_host = match(meta("pkttype"), "host")
    unreachable = [match(route("oif"), 0), match(route("type"), "local", "!=")]
    begins = match(bits(field("tcp", "flags"), _SYN), _SYN)
    return [
        [to_host, begins, *unreachable, {"reject": {"type": "tcp reset"}}],
        [
            to_host,
            match(meta("l4proto"), "tcp", "!="),
            *unreachable,
            {"reject": {"type": "icmpx", "expr": "no-route"}},
        ],
    ]
