"""Fetches the options that all hosts must share, such as the MTU, from the cluster that this host will join.

The command asks a peer directly, because a new host has no daemon yet.

In all functions, ``shared`` has the options from the command line, by field name; None means not given.
``settings`` has the service's environment variables.

A response provides two groups of options. ``LEARNED`` should be equal on all hosts. ``PORT_LIMITS``, the
limits on published ports, are only a new host's initial values, and may differ between hosts.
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
    """The options of the command line, with the cluster's values for those that are missing.

    Raises UserError if the peers refuse the password, or if none can be reached. Otherwise the daemon might
    join later, without the cluster's options.
    """
    learned = _ask(peers, _port(shared, credentials, settings), credentials, insist=True)
    configured = current_options(settings)
    # The host keeps its own port limits. It keeps its own domain too if the peer runs Weave Net, because the
    # cluster's domain is then only assumed.
    is_weave_net = WEAVE_NAMES.keys() <= learned.keys()  # ``_options_in`` adds these only for Weave Net
    kept = (*PORT_LIMITS, "dns_domain") if is_weave_net else PORT_LIMITS

    def is_needed(field: str, value: str) -> bool:
        if field in configured:  # perhaps left by a previous cluster, so even a default value must replace it
            return field not in kept
        return not is_same(field, value, None)  # a default value need not be set

    needed = {field: value for field, value in learned.items() if is_needed(field, value)}
    return {**shared, **needed, **_given(shared)}  # ``needed`` replaces only the options that are None


def if_reachable(
    shared: Mapping[str, str | None],
    peers: Sequence[str],
    credentials: Credentials,
    settings: Mapping[str, str],
) -> dict[str, str]:
    """The cluster's value for each option in ``LEARNED`` that was not given, even if it is the default.

    Unlike ``completed``, this tries only once, and the result is empty if no peer tells its options.
    """
    learned = _ask(peers, _port(shared, credentials, settings), credentials, insist=False)
    return {
        field: value for field, value in learned.items() if field in LEARNED and shared.get(field) is None
    }


def without_defaults(options: Mapping[str, str]) -> dict[str, str]:
    return {field: value for field, value in options.items() if not is_same(field, value, None)}


def _given(shared: Mapping[str, str | None]) -> dict[str, str]:
    return {field: value for field, value in shared.items() if value is not None}


def _port(shared: Mapping[str, str | None], credentials: Credentials, settings: Mapping[str, str]) -> int:
    """The port to dial for a peer whose address has none. Raises UsageError for invalid options or tokens."""
    configured = current_options(settings).get("port") or os.environ.get("TULLE_PORT") or None
    flags = {"port": configured, **_given(shared), "invitation": credentials.invitation}
    try:
        return parse_options(flags).port
    except UserError as error:
        raise click.UsageError(str(error)) from None


def _ask(peers: Sequence[str], port: int, credentials: Credentials, insist: bool) -> dict[str, str]:
    """Ask the peers in turn, and return the first response's options by field.

    If no peer responds with options, the result is empty, and the daemon later reports any refusal.
    ``insist`` changes that in two cases:

    - No peer can be reached: retry for ``TIMEOUT`` seconds, and then raise UserError.
    - All peers refuse this host: raise UserError immediately. This does not apply to a join token, which may
      be so new that the peers do not know it yet.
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
        all_have_refused = not failures
        if insist and all_have_refused and not credentials.invitation:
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
    """The cluster's options in a peer's response. They are validated later, like command-line values.

    A Weave Net peer announces at most its address range, so Weave Net's default names are assumed.
    """
    if (announced := answer.options) is None:
        note(
            f"note: {peer} runs Weave Net; give --ipalloc-range, --mtu and --dns-domain if its cluster has"
            " changed them"
        )
        allocation_range = answer.features.get(RANGE_FEATURE, str(DEFAULT_RANGE))
        options = {**WEAVE_NAMES, "dns_domain": WEAVE_DOMAIN}
        if allocation_range != str(DEFAULT_RANGE):
            options["ipalloc_range"] = allocation_range
        return options
    defaults = {field: str(getattr(LaunchOptions(), field)) for field in LEARNED}
    return defaults | {field: announced[field] for field in (*LEARNED, *PORT_LIMITS) if field in announced}
