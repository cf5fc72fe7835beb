"""Chooses and stores the defaults that a host takes from its cluster (``INHERITED``).

When a host first starts, or moves to another cluster, it asks its peers for their values. If it has no peers,
or none responds, it gets those of a new cluster. A flag always takes precedence.

A join token proves that the cluster exists. So if no peer responds to a host with a token, its record is
*provisional*, and the first host that it connects to decides. With only a password, this host may be the
cluster's first, and must not take the limits of a later one.

A host without the record was upgraded from 0.15, or is a Kubernetes node. It keeps the values of
``LaunchOptions``, which a peer also means if it announces none.
"""

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from tulle.config.options import ALLOW, ON_REQUEST, PARSERS, REFUSE, LaunchOptions, as_texts
from tulle.config.shared_options import INHERITED
from tulle.core.record_kinds import RecordKind
from tulle.errors import BadMessage, UserError
from tulle.features.membership.cluster_query import ask
from tulle.host.state.store import Record
from tulle.node.records import saved_values
from tulle.runtimes.docker.client import DEFAULT_SOCKET, DockerClient

log = logging.getLogger(__name__)

NEW_CLUSTER = {"container_ipv6": ON_REQUEST, "weave_net_peers": REFUSE}
_KIND, _KEY = "daemon", "inherited-options"
_PROVISIONAL = "provisional"
_ASKING_TIME = 8.0
"""Seconds after which no further peer is asked, because the start waits for the answer."""
_DOCKER_TIMEOUT = 3.0


def _parsed(values: Mapping[str, str]) -> dict[str, object]:
    """Raises UserError. Options of later versions are ignored."""
    return {field: PARSERS[field](text) for field, text in values.items() if field in INHERITED}


def _decoded(value: bytes) -> dict[str, object]:
    return _parsed(msgspec.json.decode(value, type=dict[str, str]))


INHERITED_RECORD = RecordKind(
    _KIND,
    lambda record: _decoded(record.value) is not None,
    "published ports open only on 127.0.0.1 until you set --published-addresses; also check --container-ipv6"
    " and --weave-net-peers",
    key=_KEY,
    of_cluster=True,
    substitute=lambda _: msgspec.json.encode({**NEW_CLUSTER, "published_addresses": "127.0.0.1"}),
)


def to_pass_on(options: LaunchOptions) -> dict[str, str]:
    """What a new host takes from this host, as text by field, without the defaults of ``LaunchOptions``."""
    # A Kubernetes node publishes no ports, but that is no limit that a user has set.
    return as_texts(options, NEW_CLUSTER if options.kubernetes else INHERITED)


def has_inherited(records: Sequence[Record]) -> bool:
    return any(saved_values(records, _KIND, _KEY))


def with_inherited(options: LaunchOptions, records: Sequence[Record]) -> LaunchOptions:
    """The options with the stored values for those that the user has not given."""
    stored = _decoded(next(saved_values(records, _KIND, _KEY), b"{}"))
    missing = {field: value for field, value in stored.items() if field not in options.given}
    return replace(options, **missing)  # type: ignore[arg-type]


async def inherit(options: LaunchOptions, password: bytes | None) -> Record:
    """The record for a host that enters a cluster. ``password``: None with a join token, or without any."""
    peers = [*options.peers, *(await _swarm_managers(options) if options.plugin_v2 else ())]
    return _record(await asyncio.to_thread(_ask_peers, peers, options, password), options)


def is_provisional(records: Sequence[Record]) -> bool:
    return _PROVISIONAL in msgspec.json.decode(next(saved_values(records, _KIND, _KEY), b"{}"))


def final_record(options: LaunchOptions, cluster_options: str) -> Record | None:
    """What replaces a provisional record, from a neighbour's handshake; None if that has no valid options."""
    try:
        announced = msgspec.json.decode(cluster_options, type=dict[str, str])
        _parsed(announced)
    except (msgspec.MsgspecError, UserError):
        return None
    return _record({field: text for field, text in announced.items() if field in INHERITED}, options)


def has_same_values(record: Record, records: Sequence[Record]) -> bool:
    return _decoded(record.value) == _decoded(next(saved_values(records, _KIND, _KEY)))


def _record(values: dict[str, str], options: LaunchOptions) -> Record:
    for field in options.given.intersection(INHERITED):
        if field in NEW_CLUSTER:  # a supervisor may omit the flag of `init` later
            values[field] = getattr(options, field)
        else:  # `set --unset` must end a limit that the user has set
            values.pop(field, None)
    return Record(_KIND, _KEY, msgspec.json.encode(values))


def _ask_peers(peers: Sequence[str], options: LaunchOptions, password: bytes | None) -> dict[str, str]:
    """The values of the first tulle host that responds."""
    deadline = time.monotonic() + _ASKING_TIME
    # An upgraded host has lost its state, as when a managed plugin is replaced by a new version.
    fallback = {} if options.is_upgraded else dict(NEW_CLUSTER)
    for peer in peers:
        try:
            announced = ask(peer, options.port, password, options.invitation).options
            _parsed(announced or {})
        except (OSError, BadMessage, UserError) as error:
            log.info("%s has not sent the options of its cluster", peer)
            log.debug("%s", error)  # the connection to it reports a refusal or a network error too
        else:
            if announced is not None:
                return {field: text for field, text in announced.items() if field in INHERITED}
            fallback["weave_net_peers"] = ALLOW  # this host is replacing Weave Net
        if time.monotonic() > deadline:
            break
    return fallback | {_PROVISIONAL: "true"} if options.invitation is not None else fallback


async def _swarm_managers(options: LaunchOptions) -> list[str]:
    engine = DockerClient(options.docker_api or DEFAULT_SOCKET)
    try:
        async with asyncio.timeout(_DOCKER_TIMEOUT):
            return (await engine.info()).swarm.peers()
    except (UserError, TimeoutError) as error:
        log.info("the managers of the swarm are not known yet: %s", str(error) or "Docker is busy")
        return []
    finally:
        await engine.close()
