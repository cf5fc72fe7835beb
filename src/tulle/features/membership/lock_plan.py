"""Decides which hosts ``tulle cluster encrypt`` makes members. It does no I/O.

The code calls that command *lock*.

The input is a *survey*, in which this host has asked all hosts for their keys (``locking``). Each other host
is exactly one of these:

    ready       has answered the survey, and becomes a member now
    off         is unreachable, but its key is stored here: it becomes a member, and joins on return
    outside     cannot become a member: it has failed the survey, or is unreachable and its key is unknown
    left out    must not become a member, because the user says so (``LockTerms.without``)
"""

from collections.abc import Callable, Mapping, Sequence, Set

import msgspec

from tulle.errors import UserError
from tulle.features.membership.lock_channel import Ready
from tulle.features.membership.schema import Locked, LockedHost, LockTerms
from tulle.mesh.peername import PeerName, format_name
from tulle.node.hosts import Host, find_among


class Survey(msgspec.Struct, frozen=True):
    """What the host ``me`` knows after it has asked itself and the others whether they are ready."""

    me: PeerName
    ready: Mapping[PeerName, Ready]  # each has a key, and the neighbours to which its UDP is blocked
    failed: Mapping[PeerName, str]  # why each of these is not ready
    stored_keys: Mapping[PeerName, bytes]
    reachable: Set[PeerName]  # the hosts that had a route after the last response


class LockPlan(msgspec.Struct, frozen=True):
    """The result of the classification. ``members`` has the key of each other host that is ready or off."""

    members: Mapping[PeerName, bytes]
    present: Set[PeerName]  # the members that are ready, and must agree
    excluded: Set[PeerName]  # outside, or left out
    report: Locked  # the same classification for the user, with host names

    def check(self, terms: LockTerms, port: int) -> None:
        """Raise UserError if the plan needs ``--force``, or has members that the user has not confirmed."""
        reasons = []
        if outside := self.report.outside:
            reasons.append(f"these hosts would be left outside: {'; '.join(outside)}")
        if blocked := self.report.blocked:
            reasons.append(f"UDP port {port} must be open, and is not between {'; '.join(blocked)}")
        if reasons and not terms.force:
            advice = "Change that first, or repeat this with --force"
            raise UserError(f"nothing was changed: {'. '.join(reasons)}. {advice}", 409)
        # ``expected``: the peer IDs of the members that the user has seen and confirmed, if any.
        if terms.expected and (new := set(map(format_name, self.members)).difference(terms.expected)):
            raise UserError(f"nothing was changed: {', '.join(new)} has joined meanwhile. Try it again", 409)


def plan_lock(survey: Survey, without: Sequence[str], host_of: Callable[[PeerName], Host]) -> LockPlan:
    """Classify the hosts. Raises UserError unless each text in ``without`` specifies one other host."""

    def name_of(peer: PeerName) -> str:
        return host_of(peer).display_name

    # A host that has failed the survey is off only if it has also lost its route: it has just stopped.
    failed_while_running = survey.failed.keys() & survey.reachable
    off = survey.stored_keys.keys() - survey.ready.keys() - failed_while_running
    outside = {peer: why for peer, why in survey.failed.items() if peer not in off}
    keys = {peer: response.key for peer, response in survey.ready.items() if peer != survey.me}
    keys |= {peer: survey.stored_keys[peer] for peer in off}
    candidates = [host_of(peer) for peer in sorted({*keys, *outside})]
    left_out = [find_among(text, candidates).id for text in without]
    members = {peer: keys[peer] for peer in sorted(keys, key=name_of) if peer not in left_out}
    report = Locked(
        members=[_listed(host_of(peer), peer in off) for peer in (survey.me, *members)],
        outside=[f"{name_of(peer)}: {why}" for peer, why in outside.items() if peer not in left_out],
        left_out=[name_of(peer) for peer in left_out],
        blocked=_blocked_pairs(survey.ready, set(left_out), host_of),
    )
    return LockPlan(members, present=members.keys() - off, excluded={*outside, *left_out}, report=report)


def _listed(host: Host, is_off: bool) -> LockedHost:
    ip = host.address[0] if host.address else ""
    return LockedHost(name=format_name(host.id), nickname=host.name, address=ip, off=is_off)


def _blocked_pairs(
    ready: Mapping[PeerName, Ready], left_out: Set[PeerName], host_of: Callable[[PeerName], Host]
) -> list[str]:
    """The pairs of hosts between which UDP is blocked, without the hosts that are ``left_out``.

    Responses have only host names. So a pair is still listed if a left-out host shares its name with a
    remaining host.
    """
    remaining = ready.keys() - left_out
    ignored = {host_of(peer).name for peer in left_out} - {host_of(peer).name for peer in remaining}
    pairs = {
        " and ".join(sorted((host_of(peer).display_name, other)))
        for peer in remaining
        for other in set(ready[peer].blocked) - ignored
    }
    return sorted(pairs)
