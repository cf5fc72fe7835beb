"""The daemon's options for its Docker API proxy, and the host names that the proxy derives from them.

The proxy stands between Docker's clients and the engine, and attaches the containers that they start.
"""

import re
from dataclasses import dataclass

from tulle.api.listen import ListenAddress
from tulle.errors import UserError

DEFAULT_MATCH, DEFAULT_REPLACEMENT = "(.*)", "$1"
_GROUP = re.compile(r"\$(?:(\w+)|\{(\w+)\}|(\$))")
"""A reference in ``hostname_replacement``. The groups match ``$name``, ``${name}`` and ``$$``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyOptions:
    """How the proxy listens, and how it attaches containers. ``tulle.cli.flags`` explains each field."""

    no_proxy: bool = False
    proxy_listen: tuple[ListenAddress, ...] = ()  # empty: the default socket
    hostname_from_label: str = ""
    hostname_match: str = DEFAULT_MATCH
    hostname_replacement: str = DEFAULT_REPLACEMENT
    rewrite_inspect: bool = False
    no_default_ipalloc: bool = False
    no_rewrite_hosts: bool = False
    no_multicast_route: bool = False
    without_dns: bool = False  # containers keep their DNS server and host name
    tls: bool = False  # TCP clients must use TLS
    tlsverify: bool = False  # TCP clients must also have a certificate that ``tlscacert`` has signed
    tlscacert: str = ""
    tlscert: str = ""
    tlskey: str = ""
    no_detect_tls: bool = False
    insecure_listeners: bool = False  # applies to ``--http-addr`` too

    @property
    def has_tls_options(self) -> bool:
        return any((self.tls, self.tlsverify, self.tlscacert, self.tlscert, self.tlskey))

    @property
    def may_admit_anybody(self) -> bool:
        """Whether the user has chosen that TCP clients need no certificate."""
        return self.insecure_listeners or self.no_detect_tls

    @property
    def detect_tls(self) -> bool:
        """Whether the proxy copies the TLS settings for its TCP clients from the Docker engine."""
        return not (self.has_tls_options or self.no_detect_tls)


def hostname_match(pattern: str) -> str:
    """Validate a value for ``ProxyOptions.hostname_match``, and return it. Raises UserError."""
    try:
        re.compile(pattern)
    except (re.error, ValueError, OverflowError, RecursionError) as error:
        raise UserError(f"{pattern[:80]!r} is not a regular expression: {error}") from None
    return pattern


def derived_hostname(options: ProxyOptions, name: str, labels: dict[str, str]) -> str:
    """The default host name of a container; "" if it has neither a name nor the label.

    The value of the label ``hostname_from_label`` is used, or else the container's ``name``. In that text,
    each match of ``hostname_match`` is replaced by ``hostname_replacement``.
    """
    name = labels.get(options.hostname_from_label) or name
    if not name:
        return ""
    result, last_end = "", None  # None before the first match; as the start of a slice, it means 0
    for match in re.finditer(options.hostname_match, name):
        if match.start() == match.end() == last_end:
            # An empty match directly after another. "(.*)" has one, and would be replaced a second time.
            continue
        result += name[last_end : match.start()] + _expanded(options.hostname_replacement, match)
        last_end = match.end()
    return result + name[last_end:]


def _expanded(replacement: str, found: re.Match[str]) -> str:
    """The replacement with the values of ``$1``, ``${1}`` and ``${name}``; unknown groups are empty."""

    def group(reference: re.Match[str]) -> str:
        if reference[3]:  # $$
            return "$"
        name = reference[1] or reference[2]
        try:
            return found[int(name) if name.isdigit() else name] or ""
        except IndexError:
            return ""

    return _GROUP.sub(group, replacement)
