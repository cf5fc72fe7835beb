"""Compares the surveys of the tulle host and its twin. Only what the manual says may differ."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from stress.operations.furnished.active import BRIDGE_NETWORK


class Difference(NamedTuple):
    """An accepted difference, which the manual's ``page`` describes with the words ``quote``.

    ``pattern`` matches a line "TITLE: ON THE TULLE HOST / ON THE TWIN". ``cause`` is a line without which it
    is not accepted. ``outlasts_tulle``: it may remain after tulle's removal.
    """

    pattern: str
    page: str
    quote: str
    cause: str = ""
    outlasts_tulle: bool = False


_ON_TULLE = r"\S+@(tulle|lounge)"
_NO_BRIDGE_FILTER = "sysctl bridge/bridge-nf-call-iptables: 0 / 1"
_REPORTED_BINDING = "status: reports the binding / absent"
_BOUND_OVERLAYS = "overlays: have the default binding / absent"
_FILTERED_ROUTER = "the bridge's router: is behind br_netfilter / absent"
_BINDING_DIFFERS = r"(at ports/(6|loopback)|after a flush)"
ACCEPTED = (
    Difference(
        rf"{_ON_TULLE} to outside at vxlan/4: nothing / .*",
        "reference/security.md",
        "from tulle networks only | no | no",
    ),
    Difference(
        rf"{_FILTERED_ROUTER}|app\d@{BRIDGE_NETWORK} to outside at vxlan/4: nothing / .*",
        "dev/cluster.md",
        "That applies to replies from UDP port 6784 of any machine",
        cause=_FILTERED_ROUTER,
    ),
    Difference(
        r"host to \S+@lounge at lounge/6: nothing / .*",
        "reference/docker.md",
        "DNS, allow rules and the host use only the tulle address",
    ),
    Difference(
        rf"{_NO_BRIDGE_FILTER}|(bridged-vm to outside|outside to bridged-vm) at .* / nothing",
        "reference/docker.md",
        "for which Docker would filter all bridges",
        cause=_NO_BRIDGE_FILTER,
        outlasts_tulle=True,
    ),
    Difference(
        rf"{_REPORTED_BINDING}|\S+ (to|from) {_ON_TULLE} {_BINDING_DIFFERS}: .* / (nothing|absent)",
        "reference/docker.md",
        "If Swarm created it, the binding does not apply",
        cause=_REPORTED_BINDING,
    ),
    Difference(
        rf"{_BOUND_OVERLAYS}|\S+ (to|from) \S+@overlay\d {_BINDING_DIFFERS}: (nothing|absent) / .*",
        "reference/docker.md",
        "the binding applies to Swarm overlays too",
        cause=_BOUND_OVERLAYS,
        outlasts_tulle=True,
    ),
    Difference(
        rf"{_ON_TULLE} to masqueraded-vm at \S+: nothing / .*",
        "reference/docker.md",
        "libvirt's rules decide",
    ),
    # The twin's bridges that stand for tulle networks leave it on. The probes show if a bystander needs it.
    Difference(r"sysctl ipv6/conf/all/forwarding: 0 / 1", "host.md", "[undoes]", outlasts_tulle=True),
    Difference(r"sysctl ipv6/conf/all/forwarding: 1 / 0", "host.md", "`net.ipv6.conf.all.forwarding`"),
    Difference(
        r"sysctl ipv6/conf/(?!all/)\w+/forwarding: 0 / 1",
        "host.md",
        "The host still accepts router advertisements",
        outlasts_tulle=True,
    ),
)


def unexplained(own: Mapping[str, str], twin: Mapping[str, str], has_tulle: bool) -> list[str]:
    lines = [
        f"{title}: {own.get(title, 'absent')} / {twin.get(title, 'absent')}"
        for title in sorted({*own, *twin})
        if own.get(title) != twin.get(title)
    ]
    patterns = [
        known.pattern
        for known in ACCEPTED
        if (has_tulle or known.outlasts_tulle) and known.cause in ("", *lines)
    ]
    return [line for line in lines if not any(re.fullmatch(pattern, line) for pattern in patterns)]
