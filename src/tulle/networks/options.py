"""Reads and validates the driver options of a network that tulle acts on, such as the MTU. Each option has
several accepted names.
"""

from collections.abc import Mapping, Sequence
from difflib import get_close_matches

from tulle.errors import UserError

MTU = ("tulle.mtu", "com.docker.network.driver.mtu", "com.docker.network.mtu")
MULTICAST = ("tulle.multicast", "works.weave.multicast")
IPV6 = ("tulle.ipv6", "com.docker.network.enable_ipv6")
CLOSED = "tulle.closed"
ALL = (*MTU, *MULTICAST, *IPV6, CLOSED)

_MIN_MTU, _MAX_MTU = 576, 65_535
_DOCKERS_MTU = (MTU[1], "1500")
"""An option that users copy from Docker's own networks, where 1500 is the default. tulle ignores it, and uses
its own default.
"""


def mtu(options: Mapping[str, str], largest: int = _MAX_MTU) -> int | None:
    """The chosen MTU; None: the default. Raises UserError if it is not valid."""
    given = {name: text for name, text in options.items() if text and (name, text) != _DOCKERS_MTU}
    text = _first(given, MTU)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) < 6 and _MIN_MTU <= int(text) <= largest):
        raise UserError(f"{MTU[0]} is a number of bytes from {_MIN_MTU} to {largest}, not {text[:60]!r}")
    return int(text)


def multicast(options: Mapping[str, str], default: bool = True) -> bool:
    """Whether containers send multicast through the network. Raises UserError if that is not valid."""
    return switch(options, MULTICAST, default)


def closed(options: Mapping[str, str]) -> bool:
    """Whether the network is default-deny. Raises UserError if that is not valid."""
    return switch(options, (CLOSED,), False)


def is_default_deny(options: Mapping[str, str]) -> bool:
    """Like ``closed``, for an existing network: an invalid value fails closed."""
    try:
        return closed(options)
    except UserError:
        return True


def ipv6(options: Mapping[str, str], default: bool = True) -> bool:
    """Whether containers get IPv6 addresses. Raises UserError if that is not valid."""
    return switch(options, IPV6, default)


def specifies_ipv6(options: Mapping[str, str]) -> bool:
    return _first(options, IPV6) is not None


def check(options: Mapping[str, str]) -> None:
    """Raise UserError if the value of an option is not valid."""
    for read in (mtu, multicast, closed, ipv6):
        read(options)


def suggestion(unknown: str) -> str:
    """The end of the error message for an unknown option: the nearest known option, or a list of all."""
    known = [MTU[0], MULTICAST[0], IPV6[0], CLOSED]
    by_word = {name.removeprefix("tulle."): name for name in known}
    nearest = get_close_matches(unknown[-60:].lower().rpartition(".")[2], by_word, n=1)
    if nearest:
        return f"did you mean {by_word[nearest[0]]}?"
    return f"it has {', '.join(known[:-1])} and {known[-1]}"


def switch(options: Mapping[str, str], names: Sequence[str], default: bool) -> bool:
    """Read a boolean option that has these ``names``. Raises UserError for an invalid value."""
    text = _first(options, names)
    if text is None:
        return default
    if text.lower() not in ("true", "false", "1", "0", "yes", "no"):
        raise UserError(f"{names[0]} is true or false, not {text[:60]!r}")
    return text.lower() in ("true", "1", "yes")


def _first(options: Mapping[str, str], names: Sequence[str]) -> str | None:
    return next((options[name] for name in names if name in options), None)
