"""Makes a container refuse all connections, on all its networks and at its ``ports``.

The rules are in the container's network namespace. So they need neither eBPF nor the daemon, and end with the
container. They also reset the connections that clients have open. Loopback and the container's own
connections continue to work, so that health checks pass and the data can be exported.
"""

from tulle.host.containers import netns_lookup
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT, DROP, IS_REPLY, TCP_UDP, any_of, match, meta
from tulle.networks.endpoints import Container

TABLE = "tulle-second-copy"
_INPUT = nft.Chain("input", "input")


async def set_blocked(container: Container, is_blocked: bool) -> None:
    """Raises OSError, and UserError as ``netns_lookup.inside``."""
    await netns_lookup.run_inside(container, _block if is_blocked else _unblock)


def _block() -> None:
    rules = [[match(meta("iifname"), "lo"), ACCEPT], [IS_REPLY, ACCEPT]]
    if nft.can_reject():
        rules.append([match(meta("l4proto"), "tcp"), {"reject": {"type": "tcp reset"}}])
        rules.append([TCP_UDP, {"reject": {"type": "icmpx", "expr": "port-unreachable"}}])
    rules.append([match(meta("l4proto"), any_of(["tcp", "udp", "sctp"])), DROP])
    nft.apply_here(nft.whole_table(TABLE, [_INPUT], [(_INPUT.name, "", rule) for rule in rules]))


def _unblock() -> None:
    if nft.exists(TABLE):
        nft.apply_here(nft.removal(TABLE))
