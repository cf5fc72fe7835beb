"""Asks a host of the cluster that this host is about to join for the options that all its hosts must share,
such as the MTU. This host has no daemon yet.

The query is a handshake with the password or a join token, and a throwaway key. The other host sends its
features (key-value pairs), admits nobody, and closes the connection.

``shared`` holds the options as the command line has them, by field name; None means not given.
``settings`` has the service's environment variables.
"""

import os
import random
import socket
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import click
import msgspec

from tulle.cli.progress import show_step
from tulle.cli.service.service_options import current_options
from tulle.cli.session import note
from tulle.cli.setup.admission import TIMEOUT, check_reachability, not_admitted
from tulle.config.options import DEFAULT_RANGE, LaunchOptions, is_same, parse_options
from tulle.config.shared_options import LEARNED
from tulle.errors import BadMessage, UserError
from tulle.ipam.required_settings import RANGE_FEATURE
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import SEED_SIZE, HostKey
from tulle.membership.invitation import parse_invitation
from tulle.mesh.links.handshake import OPTIONS, QUERY
from tulle.mesh.peer_addresses import parse_target
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features
from tulle.mesh.wire_protocol.weave.session import WeaveSession

_CONNECT_TIMEOUT, _PEER_TIMEOUT, _PAUSE = 2.0, 5.0, 1.0
"""Seconds for the TCP handshake, for each further step of a query, and between two rounds."""


class Credentials(NamedTuple):
    password: str | None
    invitation: str | None


def completed(
    shared: Mapping[str, str | None],
    peers: Sequence[str],
    credentials: Credentials,
    settings: Mapping[str, str],
) -> dict[str, str | None]:
    """The options of the command line, and the cluster's value for each that is missing.

    Raises UserError if the peers refuse the password, or if none can be reached: this host must not join
    later without the options.
    """
    learned = _ask(peers, _port(shared, credentials, settings), credentials, insist=True)
    return {**shared, **without_defaults(learned), **_given(shared)}


def if_reachable(
    shared: Mapping[str, str | None],
    peers: Sequence[str],
    credentials: Credentials,
    settings: Mapping[str, str],
) -> dict[str, str]:
    """The cluster's value for each option that is missing, including defaults; none if no peer tells them."""
    learned = _ask(peers, _port(shared, credentials, settings), credentials, insist=False)
    return {field: value for field, value in learned.items() if shared.get(field) is None}


def without_defaults(options: Mapping[str, str]) -> dict[str, str]:
    return {field: value for field, value in options.items() if not is_same(field, value, None)}


def _given(shared: Mapping[str, str | None]) -> dict[str, str]:
    return {field: value for field, value in shared.items() if value is not None}


def _port(shared: Mapping[str, str | None], credentials: Credentials, settings: Mapping[str, str]) -> int:
    """The port to dial for peers without one. This also checks the options and the join token."""
    configured = current_options(settings).get("port") or os.environ.get("TULLE_PORT") or None
    flags = {"port": configured, **_given(shared), "invitation": credentials.invitation}
    try:
        return parse_options(flags).port
    except UserError as error:
        raise click.UsageError(str(error)) from None


def _ask(peers: Sequence[str], port: int, credentials: Credentials, insist: bool) -> dict[str, str]:
    """The cluster's options by field. Empty if its hosts refuse; the daemon later reports that refusal.

    ``insist``: retry for a while if no peer can be reached, and then raise UserError. Also raise it
    immediately if all peers refuse, unless that is for a join token, which they may not have heard of yet.
    """
    deadline, shown = time.monotonic() + TIMEOUT, False
    show_step(f"connecting to {', '.join(peers)}")
    while True:
        failures, refusals = [], []
        for peer in peers:
            target = parse_target(peer)
            try:
                return _options_in(_features_of((target.host, target.port or port), credentials), peer)
            except BadMessage as error:
                refusals.append(f"{peer}: {error}")
            except OSError as error:
                failures.append(f"{peer}: {(error.strerror or str(error)).lower()}")
        if insist and not (failures or credentials.invitation):
            raise not_admitted("; ".join(refusals))
        if refusals or not insist:
            return {}
        reasons = "; ".join([*failures, check_reachability(port)])
        if time.monotonic() > deadline:
            raise not_admitted(reasons)
        if not shown:
            show_step(f"{reasons}; retrying for up to {TIMEOUT:.0f} seconds")
            shown = True
        time.sleep(_PAUSE)


def _options_in(features: Mapping[str, str], peer: str) -> dict[str, str]:
    """The cluster's options among a peer's features. They are checked later, like command-line values."""
    try:
        announced = msgspec.json.decode(features.get(OPTIONS, ""), type=dict[str, str])
    except msgspec.MsgspecError:
        note(
            f"note: {peer} has an older version; give --mtu and --dns-domain if its cluster has changed them"
        )
        allocation_range = features.get(RANGE_FEATURE, str(DEFAULT_RANGE))
        return {} if allocation_range == str(DEFAULT_RANGE) else {"ipalloc_range": allocation_range}
    return {field: announced.get(field, str(getattr(LaunchOptions(), field))) for field in LEARNED}


def _features_of(address: tuple[str, int], credentials: Credentials) -> Mapping[str, str]:
    """Do the handshake, and return the features of the host at this address.

    Raises BadMessage if the host refuses, and OSError if it cannot be reached.
    """
    rng = random.SystemRandom()
    name, key = PeerName(rng.randrange(1, 1 << 48)), HostKey.from_seed(rng.randbytes(SEED_SIZE))
    password = credentials.password.encode() if credentials.password else None
    invitation = parse_invitation(credentials.invitation) if credentials.invitation else None
    session: HostKeySession | WeaveSession
    if password is None and invitation is None:
        session = WeaveSession(True, {QUERY: "1"}, None, rng.randbytes(32))
    else:
        members = MembersChannel(ThisHost(key, name, "", password, invitation), rng)
        session = HostKeySession(True, {QUERY: "1"}, members, rng.randbytes(32), name)
    with socket.create_connection(address, _CONNECT_TIMEOUT) as connection:
        connection.settimeout(_PEER_TIMEOUT)
        connection.sendall(session.start())
        while data := connection.recv(1 << 16):
            for item in session.receive(data):
                if isinstance(item, Features):
                    return item.values
            connection.sendall(session.data_to_send())
    raise ConnectionError("the connection was closed")  # as by a host that many others are joining
