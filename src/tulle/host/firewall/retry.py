"""The nftables rules that let a client of a published port try another backend if the chosen one refuses its
connection.

A stopping server closes its socket a moment before all hosts have heard of its stop signal. Clients that are
sent to it meanwhile would be refused. So the rules drop the first reset that answers a client's SYN. The
reset has already made conntrack forget the connection, so the SYN that the client retransmits after a second
goes to a current backend. A second reset passes, so a port that is really closed is still refused.

The rules apply to TCP ports with several backends, and are part of the table of ``published_ports``.
"""

from tulle.host.firewall import marks
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT, DROP, field, jump, match, meta

REFUSED = "refused"
"""The set of the client ports that were refused a moment ago."""
SET = nft.Set(REFUSED, "inet_service", (), {"flags": ["timeout", "dynamic"], "timeout": 5, "size": 65535})
_HOOK, _PORTS, _RETRY = "replies", "refusals", "retry"
CHAINS = nft.Chain(_RETRY), nft.Chain(_PORTS), nft.Chain(_HOOK, "prerouting", "filter", -10)
"""The base chain is at prerouting, so it also serves clients on this host, such as a reverse proxy."""
_RST_ACK = 0x14


def common_rules() -> list[nft.Rule]:
    """The rules that all ports share: drop the first reset to a client port, and let the next one pass."""
    refusal = [match(field("tcp", "flags"), _RST_ACK), match(field("tcp", "sequence"), 0)]
    client = field("tcp", "dport")
    return [
        (_HOOK, "", [*refusal, marks.has(marks.CONNECTION, marks.PUBLISHED), jump(_PORTS)]),
        (_RETRY, "", [match(client, f"@{REFUSED}"), ACCEPT]),
        (_RETRY, "", [{"set": {"op": "update", "elem": client, "set": f"@{REFUSED}"}}, DROP]),
    ]


def rule_for(ports: object, comment: str) -> nft.Rule:
    """The rule that turns retries on for some published ports. ``ports``: an nftables value, such as a port
    or a range, for the port that the client dialled.
    """
    published = {"ct": {"key": "proto-dst", "dir": "original"}}
    return _PORTS, comment, [match(meta("l4proto"), "tcp"), match(published, ports), jump(_RETRY)]
