"""Chooses and stores the defaults that a host takes from its cluster (``INHERITED``).

These are ``container_ipv6``, ``weave_net_peers`` and the two ``PORT_LIMITS``. Options are identified by their
field in ``LaunchOptions``, whose ``given`` lists the options that the user has set.

When a host first starts, or moves to another cluster, it asks its peers for their values. If it has no peers,
or none responds, it gets a new cluster's defaults. A flag always takes precedence.

The values are stored in one record. They include the *limits* of published ports: the ports and addresses on
which a host may open them. If the host has peers, but none of them sends the limits, the record is
*provisional*. The host then opens no published ports until a neighbour sends the limits
(``late_inheritance``), or the user sets ``--published-addresses``.

A host without the record was upgraded from 0.15, or is a Kubernetes node that replaces Weave Net. It has the
values in ``OMITTED``: containers always get IPv6, and Weave Net peers are allowed.
"""

import asyncio
import json
import logging
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from enum import StrEnum

import msgspec

from tulle.config.options import ALLOW, ALWAYS, ON_REQUEST, PARSERS, REFUSE, LaunchOptions, as_texts
from tulle.config.shared_options import INHERITED, LEARNED, PORT_LIMITS
from tulle.core.record_kinds import RecordKind
from tulle.errors import BadMessage, UserError
from tulle.features.membership.cluster_query import OMITTED, ask
from tulle.host.state.store import Record
from tulle.node.records import saved_values
from tulle.runtimes.docker.client import DEFAULT_SOCKET, DockerClient

log = logging.getLogger(__name__)

NEW_CLUSTER = {"container_ipv6": ON_REQUEST, "weave_net_peers": REFUSE}
_KIND, _KEY = "daemon", "inherited-options"
REFUSES_WEAVE_NET = Record(_KIND, _KEY, msgspec.json.encode({"weave_net_peers": REFUSE}))
"""The record of a new Kubernetes node, or of an upgraded host that starts a new cluster. It leaves out
``container_ipv6``, so their containers keep their IPv6 addresses."""
_PROVISIONAL = "provisional"
"""The key in a provisional record. Its value is a ``Missing``."""
KNOWS_LIMITS = "knows_port_limits"
"""The key in the handshake's options that says whether the sender knows the limits: "true" or "false"."""
_ASKING_TIME = 8.0
"""Seconds after which no further peer is asked, because the start waits for the answer."""
_DOCKER_TIMEOUT = 3.0


class Missing(StrEnum):
    """What a provisional record lacks, and so what ``final_record`` takes from a neighbour."""

    ALL = "all"
    """A peer has sent invalid options. Or none has responded, although this host has a join token."""
    LIMITS = "limits"
    """A peer has responded, but without the limits of published ports."""
    LIMITS_IF_ANY = "limits-if-any"
    """No peer has responded, so this host may be the first of a new cluster, which has no limits."""


def _parsed(values: Mapping[str, str]) -> dict[str, object]:
    """Raises UserError. Options of later versions are ignored."""
    return {field: PARSERS[field](text) for field, text in values.items() if field in INHERITED}


def _decoded(value: bytes) -> dict[str, object]:
    """The options in a record. Raises MsgspecError or UserError if it is damaged."""
    texts = msgspec.json.decode(value, type=dict[str, str])
    msgspec.convert(texts.get(_PROVISIONAL), Missing | None)  # only validates it
    return _parsed(texts)


INHERITED_RECORD = RecordKind(
    _KIND,
    is_valid=lambda record: _decoded(record.value) is not None,
    consequence="published ports open only on 127.0.0.1 until you set --published-addresses; also check"
    " --container-ipv6 and --weave-net-peers",
    key=_KEY,
    of_cluster=True,
    substitute=lambda _: msgspec.json.encode({**NEW_CLUSTER, "published_addresses": "127.0.0.1"}),
)


def to_pass_on(options: LaunchOptions) -> dict[str, str]:
    """What a new host takes from this host, as text by field. Limits are left out if they are the default."""
    # A Kubernetes node publishes no ports, but that is no limit that a user has set.
    limits = {} if options.kubernetes else as_texts(options, PORT_LIMITS)
    return {field: getattr(options, field) for field in NEW_CLUSTER} | limits


def for_handshake(options: LaunchOptions) -> str:
    """The options that this host announces to its neighbours and to new hosts, as JSON."""
    knows = {KNOWS_LIMITS: "false" if options.awaits_port_limits else "true"}
    # Hosts that were off during `cluster encrypt` need its trusted subnets. Subnets that a user has set as an
    # option apply only to this host, so they are not announced.
    trusted = as_texts(options, {"trusted_subnets"} - options.given)
    for_join = as_texts(options, LEARNED)  # what `tulle join` takes, such as the MTU
    return json.dumps(for_join | to_pass_on(options) | trusted | knows)


def has_inherited(records: Sequence[Record]) -> bool:
    return any(saved_values(records, _KIND, _KEY))


def with_inherited(options: LaunchOptions, records: Sequence[Record]) -> LaunchOptions:
    """The options with the stored values for those that the user has not given."""
    stored = _parsed(OMITTED | _texts(records))
    if options.kubernetes:  # the substitute for a damaged record must not take IPv6 from pods
        stored["container_ipv6"] = ALWAYS
    inherited = {field: value for field, value in stored.items() if field not in options.given}
    awaits = what_is_missing(records) is not None and "published_addresses" not in options.given
    return replace(options, awaits_port_limits=awaits, **inherited)  # type: ignore[arg-type]


async def inherit(options: LaunchOptions, password: bytes | None) -> Record:
    """Ask the peers, and return the record for a host that enters a cluster.

    ``password`` is None if the host has a join token, or is unauthenticated.
    """
    peers = [*options.peers, *(await _swarm_managers(options) if options.plugin_v2 else ())]
    return _record(await asyncio.to_thread(_ask_peers, peers, options, password), options)


def what_is_missing(records: Sequence[Record]) -> Missing | None:
    """None unless the record is provisional."""
    missing = _texts(records).get(_PROVISIONAL)
    return None if missing is None else Missing(missing)


def check(announced: Mapping[str, str]) -> None:
    """Raise UserError if a peer has announced a value that this version does not understand."""
    _parsed(announced)


def final_record(options: LaunchOptions, records: Sequence[Record], announced: Mapping[str, str]) -> Record:
    """The record that replaces a provisional record, with the options that a neighbour has announced."""
    taken = INHERITED if what_is_missing(records) is Missing.ALL else PORT_LIMITS
    kept = {field: text for field, text in _texts(records).items() if field not in (*taken, _PROVISIONAL)}
    return _record(kept | {field: announced[field] for field in taken if field in announced}, options)


def _texts(records: Sequence[Record]) -> dict[str, str]:
    return msgspec.json.decode(next(saved_values(records, _KIND, _KEY), b"{}"), type=dict[str, str])


def has_same_values(record: Record, records: Sequence[Record]) -> bool:
    """Whether ``record`` has the same option values as the record that is stored in ``records``."""
    return _decoded(record.value) == _decoded(next(saved_values(records, _KIND, _KEY)))


def _record(values: dict[str, str], options: LaunchOptions) -> Record:
    """The record with these values, adjusted for the options that the user has given."""
    for field in options.given.intersection(INHERITED):
        if field in NEW_CLUSTER:  # stored, because later starts may lack the flag that `init` had
            values[field] = getattr(options, field)
        else:  # a limit is not stored, so that `set --unset` removes it
            values.pop(field, None)
    return Record(_KIND, _KEY, msgspec.json.encode(values))


def _ask_peers(peers: Sequence[str], options: LaunchOptions, password: bytes | None) -> dict[str, str]:
    """The values for the record: those of the first peer that sends valid options.

    If no peer does, the values are ``fallback``, and they are provisional unless ``missing`` is None. The
    first matching row applies:

        case                                    fallback                           missing
        a peer has sent invalid options         NEW_CLUSTER                        ALL
        a peer runs Weave Net                   the defaults, allowing Weave Net   None
        this host is upgraded, or has no peers  the defaults                       None
        no peer has responded                   the defaults                       LIMITS_IF_ANY

    With a join token, ``missing`` is ``ALL`` in every row.
    """
    deadline = time.monotonic() + _ASKING_TIME
    # An upgraded host gets here only after it has lost its state, as when a managed plugin is replaced by a
    # new version. It keeps the behaviour of the earlier release.
    fallback = dict(OMITTED if options.is_upgraded else NEW_CLUSTER)
    missing = Missing.LIMITS_IF_ANY if peers and not options.is_upgraded else None
    for peer in peers:
        try:
            announced = ask(peer, options.port, password, options.invitation).options
            check(announced or {})
        except (OSError, BadMessage) as error:
            log.info("%s has not sent the options of its cluster", peer)
            log.debug("%s", error)  # the connection to it reports a refusal or a network error too
        except UserError as error:
            log.warning("%s has sent invalid options of its cluster: %s", peer, error)
            fallback, missing = dict(NEW_CLUSTER), Missing.ALL
        else:
            if announced is not None:  # None: the peer runs Weave Net
                values = {field: text for field, text in announced.items() if field in INHERITED}
                is_complete = announced.get(KNOWS_LIMITS) == "true" or options.is_upgraded
                return values if is_complete else values | {_PROVISIONAL: Missing.LIMITS}
            if missing is not Missing.ALL:  # this host is replacing Weave Net, which has no limits
                fallback["weave_net_peers"], missing = ALLOW, None
        if time.monotonic() > deadline:
            break
    if options.invitation is not None:
        missing = Missing.ALL
    return fallback if missing is None else fallback | {_PROVISIONAL: missing}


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
