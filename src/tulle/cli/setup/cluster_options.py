"""Asks a host of the cluster that this host is about to join for the options that all its hosts must share,
such as the MTU. This host has no daemon yet.

``shared`` holds the options as the command line has them, by field name; None means not given.
``settings`` has the service's environment variables.
"""

import os
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import click

from tulle.cli.progress import show_step
from tulle.cli.service.service_options import current_options
from tulle.cli.session import note
from tulle.cli.setup.admission import TIMEOUT, check_reachability, not_admitted
from tulle.config.options import DEFAULT_RANGE, LaunchOptions, is_same, parse_options
from tulle.config.shared_options import LEARNED, PORT_LIMITS
from tulle.config.weave_names import WEAVE_DOMAIN, WEAVE_NAMES
from tulle.errors import BadMessage, UserError
from tulle.features.membership.cluster_query import Answer, ask
from tulle.ipam.required_settings import RANGE_FEATURE
from tulle.membership.invitation import parse_invitation

_PAUSE = 1.0
"""Seconds between two rounds of queries."""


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
    own = current_options(settings)
    # A default replaces what a former cluster has left in the settings. But the host keeps its own limits,
    # and its own domain if the cluster's domain is only assumed, as with a Weave Net peer.
    kept = (*PORT_LIMITS, "dns_domain") if WEAVE_NAMES.keys() <= learned.keys() else PORT_LIMITS
    needed = {
        field: value
        for field, value in learned.items()
        if (field not in kept if field in own else not is_same(field, value, None))
    }
    return {**shared, **needed, **_given(shared)}


def if_reachable(
    shared: Mapping[str, str | None],
    peers: Sequence[str],
    credentials: Credentials,
    settings: Mapping[str, str],
) -> dict[str, str]:
    """The cluster's value for each option that is missing, including defaults; none if no peer tells them."""
    learned = _ask(peers, _port(shared, credentials, settings), credentials, insist=False)
    return {
        field: value for field, value in learned.items() if field in LEARNED and shared.get(field) is None
    }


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
    password = credentials.password.encode() if credentials.password else None
    invitation = parse_invitation(credentials.invitation) if credentials.invitation else None
    show_step(f"connecting to {', '.join(peers)}")
    while True:
        failures, refusals = [], []
        for peer in peers:
            try:
                return _options_in(ask(peer, port, password, invitation), peer)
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


def _options_in(answer: Answer, peer: str) -> dict[str, str]:
    """The cluster's options in a peer's answer. They are checked later, like command-line values."""
    if (announced := answer.options) is None:
        note(
            f"note: {peer} runs Weave Net; give --ipalloc-range, --mtu and --dns-domain if its cluster has"
            " changed them"
        )
        allocation_range = answer.features.get(RANGE_FEATURE, str(DEFAULT_RANGE))
        assumed = {**WEAVE_NAMES, "dns_domain": WEAVE_DOMAIN}
        return assumed | (
            {} if allocation_range == str(DEFAULT_RANGE) else {"ipalloc_range": allocation_range}
        )
    defaults = {field: str(getattr(LaunchOptions(), field)) for field in LEARNED}
    return defaults | {field: announced[field] for field in (*LEARNED, *PORT_LIMITS) if field in announced}
