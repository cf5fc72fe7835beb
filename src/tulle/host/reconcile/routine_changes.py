"""Recognizes the *routine* netlink notifications, which every start and exit of a Docker container causes.

These changes hardly ever damage tulle's objects. So they do not wake the reconciler, and wait for its next
periodic check instead. If a harmful change is mistaken for routine, its repair is only delayed.
"""

import socket
import struct

from tulle.host.bpf.filters import PRIORITY
from tulle.host.netlink.notifications import attributes
from tulle.host.netlink.requests import SCOPE_LINK

_LINKS = 16, 17  # RTM_NEWLINK, RTM_DELLINK
_ADDRESSES = 20, 21  # RTM_NEWADDR, RTM_DELADDR
_TC_CHAINS = 100, 101  # RTM_NEWCHAIN, RTM_DELCHAIN
RTM_NEWQDISC, RTM_NEWTFILTER, RTM_NEWNETCONF, RTM_DELNETCONF = 36, 44, 80, 81
_LINK_HEADER, _NAME_OFFSET = 16, 20
"""In a message about a link: the size of ``ifinfomsg``, and the offset of the name, its first attribute."""
IFLA_EVENT, IFLA_EVENT_FEATURES = 44, 2
_FEATURES_CHANGED = IFLA_EVENT, struct.pack("=I", IFLA_EVENT_FEATURES)
"""The attribute with which a bridge reports its offloads, after each change of its ports."""
_DOCKER_ENDPOINT = b"te", b"ti"
"""The name prefixes of the two ends of the veth pairs that tulle creates for Docker."""
_ONE_SETTING = 20
"""The size of a netconf message about one changed sysctl.

The message of a new link is longer, because it has all settings.
"""
_FILTER_INFO = struct.Struct("=16xI")  # ``tcm_info``: the priority is in its upper 16 bits

_NFTABLES = 10 << 8  # NFNL_SUBSYS_NFTABLES, in the upper byte of a message's type
_NFT_RULES = _NFTABLES | 6, _NFTABLES | 8  # NFT_MSG_NEWRULE, NFT_MSG_DELRULE
_NFT_HEADER = 4  # the size of ``nfgenmsg``, which precedes the attributes
NFTA_RULE_TABLE, NFTA_RULE_CHAIN = 1, 2
_CONTAINER_CHAINS = {
    (b"raw\0", b"PREROUTING\0"),
    (b"filter\0", b"DOCKER\0"),
    (b"nat\0", b"DOCKER\0"),
    (b"nat\0", b"POSTROUTING\0"),
}
"""The chains, as (table, chain), in which Docker has rules for each container or port."""


def is_routine_for_links(kind: int, body: bytes) -> bool:
    """Whether an rtnetlink message is routine. ``kind`` is its type, and ``body`` follows the netlink header.

    The removal of a tc filter or qdisc is never routine, and neither is a new filter of another tool.
    """
    if kind in _LINKS:
        is_endpoint = body.startswith(_DOCKER_ENDPOINT, _NAME_OFFSET)
        return is_endpoint or _FEATURES_CHANGED in attributes(body[_LINK_HEADER:])
    if kind in _ADDRESSES:  # a new veth gets an IPv6 link-local address
        family, _length, _flags, scope = body[:4]  # the first fields of ``ifaddrmsg``
        return (family, scope) == (socket.AF_INET6, SCOPE_LINK)
    if kind == RTM_NEWTFILTER:
        # tulle's own tc filters have this priority.
        return bool(_FILTER_INFO.unpack_from(body)[0] >> 16 == PRIORITY)
    if kind == RTM_NEWNETCONF:  # a new link is routine, but a changed sysctl is not
        return len(body) > _ONE_SETTING
    return kind in (RTM_NEWQDISC, RTM_DELNETCONF, *_TC_CHAINS)


def is_routine_for_firewall(kind: int, body: bytes) -> bool:
    """Whether an nftables message is routine: it adds or deletes a rule in one of ``_CONTAINER_CHAINS``."""
    if kind not in _NFT_RULES:
        return False
    rule = dict(attributes(body[_NFT_HEADER:]))
    return (rule.get(NFTA_RULE_TABLE), rule.get(NFTA_RULE_CHAIN)) in _CONTAINER_CHAINS
