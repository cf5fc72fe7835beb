"""Builds the rtnetlink requests that add and delete routing rules (``ip rule``)."""

import errno
from typing import Unpack

from tulle.host.netlink.keywords import RuleKeywords, rule_attributes
from tulle.host.netlink.requests import CREATE, DELRULE, EXCL, NEWRULE, Request
from tulle.host.netlink.values import RoutingRule

TO_TABLE, GO_TO, UNREACHABLE = 1, 2, 7  # the actions of a rule (FR_ACT_*)


def rule_request(
    kind: int,
    family: int,
    action: int,
    tolerated: frozenset[int],
    *,
    source_length: int = 0,
    destination_length: int = 0,
    **keywords: Unpack[RuleKeywords],
) -> Request:
    """A request to add (``kind`` NEWRULE) or delete (DELRULE) a rule.

    NEWRULE fails with EEXIST if the rule exists, and DELRULE with ENOENT if no rule matches. The two lengths
    are the prefix lengths of the keywords ``source`` and ``destination``.
    """
    lengths = {"src_len": source_length, "dst_len": destination_length}
    fields = {"family": family, **{key: bits for key, bits in lengths.items() if bits}, "action": action}
    flags = CREATE | EXCL if kind == NEWRULE else 0
    return Request(kind, flags, fields, rule_attributes(keywords), tolerated)


def delete_rule(rule: RoutingRule) -> Request:
    """Remove a rule that ``list_rules`` has returned; a missing one is a tolerated error."""
    keywords = rule.attributes.copy()
    # Leave out four attributes that tulle's rules do not use. An omitted attribute matches any value.
    keywords["outgoing"] = keywords["l3mdev"] = keywords["suppress_group"] = keywords["suppress_prefix"] = (
        None
    )
    return rule_request(
        DELRULE,
        rule.family,
        rule.action,
        frozenset({errno.ENOENT}),
        source_length=rule.source_length,
        destination_length=rule.destination_length,
        **keywords,
    )
