"""Saves the targets: the one list of addresses that the user wants this host to connect to.

``host connect`` and ``host forget`` change the list. The *launch peers* are the peers in the daemon's
options. A supervisor passes them at each start, which must not undo those commands. So only the difference
from the previous start's launch peers is applied. For example, after a start with ``a b`` and
``host forget b``, a start with ``a b c`` has the targets ``c a``.

Each target is saved with its *preference*, a number that decides which of two connections to one peer is kept
(``mesh/dialing/configured_targets.py``).

*Seeds* are the targets that came with a join token, and that no user has chosen. They only serve to find the
cluster, so afterwards ``status`` does not report an unreachable seed, unless a host is expected there.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from tulle.config.options import LaunchOptions
from tulle.core.record_kinds import LAUNCH_PEERS, SEEDS, SEEN_PREFERENCE, TARGET_PREFERENCES, TARGETS
from tulle.errors import UserError
from tulle.host.state.store import Record
from tulle.membership.records import was_encrypted
from tulle.mesh.peer_addresses import parse_target
from tulle.node.records import saved_values


def targets_records(preferences: Mapping[str, int]) -> list[Record]:
    """The records that store the targets. ``preferences`` has all targets, the most preferred first."""
    return [
        Record(*TARGETS, msgspec.json.encode(list(preferences))),
        Record(*TARGET_PREFERENCES, msgspec.json.encode(preferences)),
    ]


def launch_peers_record(peers: Sequence[str]) -> Record:
    return Record(*LAUNCH_PEERS, msgspec.json.encode(peers))


def seeds_record(seeds: Sequence[str]) -> Record:
    return Record(*SEEDS, msgspec.json.encode(seeds))


def restored_seeds(
    records: Sequence[Record], targets: Mapping[str, int | None], options: LaunchOptions
) -> list[str]:
    """The seeds among ``targets``: the saved seeds, and the new launch peers if this host joins by token."""
    if options.kubernetes or options.plugin_v2:  # a Kubernetes node, or Docker's managed plugin
        return []
    saved = _decoded(records, SEEDS, list[str])
    if saved is None:
        return _first_seeds(records, targets, options)
    if options.invitation is not None:
        # A newly specified target has no preference yet: see ``restored_targets``.
        new_peers = [peer for peer in options.peers if targets.get(peer) is None]
        saved += new_peers
    return [target for target in targets if target in saved]


def _first_seeds(records: Sequence[Record], targets: Iterable[str], options: LaunchOptions) -> list[str]:
    """The seeds if none are saved, as at the first start: the launch peers, if the host joins by token."""
    # A member of an encrypted cluster that is not given the password must have joined by token.
    has_joined_by_token = was_encrypted(records) and not options.password
    by_token = options.invitation is not None or has_joined_by_token
    return [target for target in targets if by_token and target in options.peers]


def seen_preference_record(preference: int) -> Record:
    return Record(*SEEN_PREFERENCE, msgspec.json.encode(preference))


def restored_seen_preference(records: Sequence[Record]) -> int:
    """The highest preference that a link of this host has had. New targets must rank above it."""
    return _decoded(records, SEEN_PREFERENCE, int) or 0


def has_run(records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether a daemon has started here before. Every start saves the targets, unless it is refused."""
    return any(saved_values(records, *TARGETS))


def restored_targets(records: Sequence[Record], peers: Sequence[str] | None) -> dict[str, int | None]:
    """The targets for a start with these launch peers, or with ``--resume`` if they are None.

    The most preferred is first. Each has its saved preference, or None if it is newly specified.
    """
    saved = _decoded(records, TARGETS, list[str])
    if saved is None or not _are_valid(saved):
        return dict.fromkeys(peers or ())
    preferences = _decoded(records, TARGET_PREFERENCES, dict[str, int]) or {}
    targets = {target: preferences.get(target) for target in saved}
    if peers is None:
        return targets
    previous = _decoded(records, LAUNCH_PEERS, list[str])
    if previous is None:  # the previous launch peers are unknown; assume those that are targets already
        previous = [peer for peer in peers if peer in targets]
    return _with_launch_peers(targets, previous, peers)


def _with_launch_peers(
    targets: Mapping[str, int | None], previous: Sequence[str], peers: Sequence[str]
) -> dict[str, int | None]:
    """Apply the difference between the ``previous`` launch peers and ``peers`` to the targets.

    Removed peers are dropped, and new peers go to the front. If the user has reordered the peers, all peers
    that are still targets go to the front too, in the new order.
    """
    kept_in_new_order = [peer for peer in peers if peer in previous]
    kept_in_old_order = [peer for peer in previous if peer in peers]
    is_reordered = kept_in_new_order != kept_in_old_order
    front = [peer for peer in peers if peer not in previous or (is_reordered and peer in targets)]
    removed = set(previous) - set(peers)
    rest = {target: targets[target] for target in targets if target not in removed and target not in front}
    return dict.fromkeys(front) | rest  # the peers in front have no preference yet


def _decoded[Value](records: Sequence[Record], name: tuple[str, str], kind: type[Value]) -> Value | None:
    """The JSON value of the record ``name``, which is a kind and a key; None if it is missing or damaged."""
    try:
        return msgspec.json.decode(next(saved_values(records, *name), b""), type=kind)
    except msgspec.MsgspecError:
        return None


def _are_valid(targets: Iterable[str]) -> bool:
    try:
        return all(map(parse_target, targets))
    except UserError:
        return False
