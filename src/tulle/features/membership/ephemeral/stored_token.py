"""Stores the join token of an ephemeral host. It has no password, and needs the token to join again."""

from collections.abc import Sequence
from dataclasses import replace

from tulle.config.options import LaunchOptions
from tulle.core.record_kinds import RecordKind, unchanged
from tulle.errors import NoCredentials, UserError
from tulle.host.state.store import Record, Store
from tulle.ipam.stored_addresses import RING
from tulle.membership.invitation import NEEDS_NEW_HOST, parse_invitation
from tulle.membership.records import STATEMENT
from tulle.node.records import saved_values

_KIND, _KEY = "daemon", "ephemeral-token"
_START_AGAIN = "run `tulle cluster leave`, and then `tulle join`"

TOKEN_RECORD = RecordKind(
    _KIND, lambda record: parse_invitation(record.value.decode()), _START_AGAIN, _KEY, substitute=unchanged
)


def with_stored_token(options: LaunchOptions, store: Store, records: Sequence[Record]) -> LaunchOptions:
    """The options with an ephemeral host's latest join token; a token in ``options`` replaces the stored one.

    The options of a permanent host are returned unchanged. Raises UserError and StorageError.
    """
    stored, token = next(saved_values(records, _KIND, _KEY), None), options.invitation
    if stored is None and (token is None or not token.is_ephemeral):
        return options
    try:
        token = token or parse_invitation((stored or b"").decode(errors="replace"))
    except UserError:
        raise NoCredentials(f"the join token of this ephemeral host is damaged; {_START_AGAIN}") from None
    # Membership statements or an IPAM ring without a stored token are the state of a permanent host.
    was_permanent = stored is None and any(record.kind in (STATEMENT, RING) for record in records)
    if was_permanent or options.password or not token.is_ephemeral:
        raise NoCredentials(NEEDS_NEW_HOST)
    if options.ipalloc_range is None:
        raise UserError("an ephemeral host needs address allocation; give it the cluster's --ipalloc-range")
    store.commit([Record(_KIND, _KEY, token.token().encode())])
    return replace(options, invitation=token)
