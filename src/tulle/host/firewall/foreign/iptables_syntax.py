"""Parses the lines of ``iptables -S`` into ``ForeignRule`` values, the form in which tulle evaluates other
firewalls, and formats tulle's own rules as such lines.

For example, ``-i eth+ ! -s 10.0.0.0/8 -j DROP`` has two conditions. The first has the value "eth*", because a
``Condition`` writes the wildcard "+" as "*". The second is negated, and has the subnet as a ``range`` of
numbers.
"""

import shlex
from collections.abc import Collection, Iterator, Sequence
from ipaddress import ip_network

from tulle.host.firewall.foreign.foreign_rules import (
    RATE_LIMIT,
    UNKNOWN,
    Condition,
    Field,
    ForeignRule,
    Mark,
    Verdict,
    addresses,
    reverse_path,
    subnet_of,
)
from tulle.host.firewall.foreign.nft_rules import XT_TARGETS
from tulle.host.firewall.foreign.xt_matches import RATE_MATCHES, tcp_flags
from tulle.host.firewall.marks import AWAITS_ROUTING, MASK

_VERDICTS = {**XT_TARGETS, "ACCEPT": Verdict.ACCEPT, "RETURN": Verdict.RETURN}
_JUMPS = {"-j": Verdict.JUMP, "-g": Verdict.GOTO}
_NAMED = {"-i": Field.INCOMING, "-o": Field.OUTGOING, "-p": Field.PROTOCOL}  # these take a name
_ADDRESSES = {"-s": Field.SOURCE, "-d": Field.DESTINATION}
_OPTIONS = {field: option for option, field in (_NAMED | _ADDRESSES).items()}
_KNOWN_MATCHES = "tcp", "udp", "multiport", "mark", "comment", "conntrack", "state", "set", "iprange"
_RPFILTER_OPTIONS = "--invert", "--validmark", "--accept-local"
_WHOLE_MARK = "0xffffffff"
_SET_MARK = f"MARK --set-xmark {AWAITS_ROUTING:#x}/{MASK:#x}"


def parse(text: str, chains: Collection[str]) -> ForeignRule:
    """The rule in the text after "-A CHAIN". ``chains``: the chains of its table.

    iptables deletes a rule by its text, so the text becomes the rule's ``handle``.
    """
    words, comment = _split(text), ""
    if "--comment" in words[:-1]:
        index = words.index("--comment")
        comment = words[index + 1]
        del words[index : index + 2]
    # The words are: CONDITIONS... [-j TARGET | -g TARGET]
    jump_at = next((index for index, word in enumerate(words[:-1]) if word in _JUMPS), len(words))
    conditions = tuple(_conditions(words[:jump_at]))
    target = words[jump_at + 1] if jump_at < len(words) else ""
    if target in chains:
        return ForeignRule(conditions, _JUMPS[words[jump_at]], target, comment, handle=text)
    return ForeignRule(conditions, _VERDICTS.get(target, Verdict.NONE), comment=comment, handle=text)


def _split(text: str) -> list[str]:
    try:
        return shlex.split(text) if '"' in text else text.split()
    except ValueError:  # a comment with a line break
        return text.split()


def _conditions(words: Sequence[str]) -> Iterator[Condition]:
    """The conditions in the words before a rule's target. ``UNKNOWN`` stands for what is not understood."""
    whole: Condition | None = None  # the one condition of the current match, if its options do not matter
    for index, option in enumerate(words):
        arguments = words[index + 1 : index + 3]  # at most two are needed; they may belong to the next option
        match_name = arguments[0] if option == "-m" and arguments else None  # as "tcp" in `-m tcp`
        if match_name is not None:
            whole = _whole_match(match_name, words[index + 2 :])
        if whole is not None:
            if option == "-m":
                yield whole
            continue
        if not option.startswith("-"):  # an argument or "!", which is read with its option
            continue
        if match_name in _KNOWN_MATCHES:  # its options, which follow, are the conditions
            continue
        if option in _RPFILTER_OPTIONS:  # they are read with `-m rpfilter`
            continue
        if match_name == "rpfilter" and "--loose" not in words:  # a loose check becomes UNKNOWN below
            yield reverse_path(is_valid="--invert" not in words, uses_mark="--validmark" in words)
            continue
        try:
            yield _condition(option, arguments, negated=index > 0 and words[index - 1] == "!")
        except ValueError, IndexError:  # such as a netmask that is not a prefix
            yield UNKNOWN


def _whole_match(name: str, rest: Sequence[str]) -> Condition | None:
    """The condition for a rate limit or for ``-m recent``, which the words in ``rest`` follow."""
    if name != "recent":
        return RATE_LIMIT if name in RATE_MATCHES else None
    if "--set" in rest or "--hitcount" in rest:
        return RATE_LIMIT
    return Condition(Field.CLIENT_LIST, negated="!" in rest[:1])  # it looks clients up


def _condition(option: str, arguments: Sequence[str], negated: bool) -> Condition:
    argument = arguments[0]
    if option in _NAMED:
        return Condition(_NAMED[option], (argument.replace("+", "*"),), negated)
    if option in _ADDRESSES:
        return Condition(_ADDRESSES[option], (addresses(ip_network(argument)),), negated)
    if option in ("--dport", "--dports", "--ports"):  # as in ``xt_matches``
        spans = [span.split(":") for span in argument.split(",")]
        return Condition(Field.PORT, tuple(range(int(span[0]), int(span[-1]) + 1) for span in spans), negated)
    if option in ("--state", "--ctstate") and "NAT" not in argument:  # SNAT and DNAT cannot be evaluated
        return Condition(Field.STATE, tuple(argument.lower().split(",")), negated)
    if option == "--tcp-flags":
        # The arguments are a mask and the flags that must be set in it. Would a plain SYN match?
        masked_syn = "SYN" if "SYN" in argument else "NONE"
        return tcp_flags(matches_syn=arguments[1] == masked_syn, negated=negated)
    if option == "--mark":
        value, _, mask = argument.partition("/")
        return Condition(Field.MARK, (Mark(int(value, 0), int(mask or _WHOLE_MARK, 0)),), negated)
    if option in ("--match-set", "--src-range"):
        return Condition(Field.CLIENT_LIST, negated=negated)
    return UNKNOWN


def format_rule(rule: ForeignRule) -> str:
    """The iptables arguments for one of tulle's rules. A rule without a verdict sets the packet's mark."""
    target = _SET_MARK if rule.verdict is Verdict.NONE else rule.verdict.upper()
    action = f'-m comment --comment "{rule.comment}" -j {target}'
    return " ".join([*map(_format, rule.conditions), action])


def _format(condition: Condition) -> str:
    (value,) = condition.values
    negation = "! " if condition.negated else ""
    if isinstance(value, Mark):
        return f"-m mark {negation}--mark {value.value:#x}/{value.mask:#x}"
    if isinstance(value, range):
        value = str(subnet_of(value))
    return f"{negation}{_OPTIONS[condition.field]} {value.replace('*', '+')}"
