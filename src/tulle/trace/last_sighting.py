"""Tells where the packets of a failed ``tulle trace`` stop: after the last interface on which a host has
captured them.

Each end has ``seen.sent`` and ``seen.received``: the capture points at which its host saw packets. They
are "container", "port" (the host-side veth) and "tunnel".
"""

from collections.abc import Sequence
from typing import NamedTuple

from tulle.trace.facts import Sightings, Step
from tulle.trace.path import End, TracedPath

LATE = 500.0
"""Milliseconds after which a reply may come too late for a trace."""


class _Leg(NamedTuple):
    """One direction. ``left`` and ``arrived``: the capture points that saw its packets on the two hosts."""

    source: End
    target: End
    left: Sequence[str]
    arrived: Sequence[str]


def where_lost(path: TracedPath) -> Step:
    """The step that says where the packets stop, on their way to the destination or on the way back."""
    start, end = path.start.seen, path.end.seen
    if start is None or end is None:
        return path.step("unknown", "no answer comes, and where the packets stop cannot be seen")
    if not start.sent:
        return _dropped_inside(path.start, "no packet leaves it")
    if "container" not in end.received:
        return _dropped_between(path, _Leg(path.start, path.end, start.sent, end.received))
    if "container" not in end.sent:
        return _dropped_inside(path.end, "the packets arrive, but it does not answer")
    if "container" not in start.received:
        return _dropped_between(path, _Leg(path.end, path.start, end.sent, start.received))
    delay = sum(hop.rtt or 0.0 for hop in path.hops)
    if delay >= LATE:
        text = f"the answers arrive, but too late: packets need {delay:.0f} ms there and back"
        return path.step("problem", text, "the hosts or the underlay between them are overloaded")
    return _dropped_inside(path.start, "the answers arrive, but are dropped there")


def look_at_rules(end: End) -> str:
    """What to do about a firewall in a container."""
    chains = (end.seen or Sightings()).rules
    finding = f"it has rules that drop packets in {', '.join(chains)}; " if chains else ""
    return f"{finding}run `nft list ruleset` in {end}"


def _dropped_inside(end: End, text: str) -> Step:
    return end.step("problem", f"{text}: a firewall or setting in it", look_at_rules(end))


def _dropped_between(path: TracedPath, leg: _Leg) -> Step:
    """The packets did not arrive in the container: one of the hosts dropped them, or the underlay."""
    what = f"packets from {leg.source} to {leg.target}"
    if leg.arrived or path.on_one_host:
        return _dropped_by_host(path, leg.target, what)
    if "tunnel" not in leg.left:
        return _dropped_by_host(path, leg.source, what)
    text = f"{what} leave {leg.source.location.host}, but do not arrive at {leg.target.location.host}"
    is_plain_vxlan = any(hop.transport == "fastdp" for hop in path.hops)
    ports = f"ports {path.mesh_port} and {path.mesh_port + 1}" if is_plain_vxlan else f"port {path.mesh_port}"
    advice = f"open UDP {ports} between the hosts, in both directions"
    return path.step("problem", text, advice)


def _dropped_by_host(path: TracedPath, end: End, what: str) -> Step:
    host, chains = end.location.host, (end.seen or Sightings()).host_rules
    rules = f", for example in {', '.join(chains)}" if chains else ""
    commands = "`tulle status`, `nft list ruleset` and `iptables-legacy -S`"
    advice = f"look for a problem, or a rule that drops them{rules}: {commands} on {host}"
    return path.step("problem", f"{host} drops {what}", advice)
