"""The claims' own records in the state file.

The gossip channel stores all claims too, but a host drops those entries when it joins another cluster. So the
host keeps a second copy of its own claims here, and still owns its data after it has joined.
"""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import structs

from tulle.core.record_kinds import RecordKind, json_of
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.mesh.peername import UNKNOWN_PEER, PeerName
from tulle.resources.containers.claims import PROVISIONAL
from tulle.resources.containers.record import Claim, ClaimKind

CLONES = RecordKind("claim-clone", lambda record: record.key.isdecimal(), of_cluster=True)
"""The peer IDs of other machines that have the same directories as this host."""
OWN_CLAIMS = RecordKind("own-claims", json_of(list[Claim]))
"""By project: the claims that this host brings into another cluster, where they have no rank yet."""
_LASTING = ClaimKind.DATA, ClaimKind.PROJECT, ClaimKind.OUTDATED, ClaimKind.UNCLAIMED, ClaimKind.LATECOMER


def stored_clones(records: Iterable[Record]) -> set[PeerName]:
    return {PeerName(int(record.key)) for record in records if CLONES.describes(record)}


def stored_claims(records: Iterable[Record]) -> dict[str, list[Claim]]:
    own = filter(OWN_CLAIMS.describes, records)
    return {record.key: msgspec.json.decode(record.value, type=list[Claim]) for record in own}


def lasting(claims: Iterable[Claim]) -> list[Claim]:
    """This host's claims on one project as they are stored: without their host and rank, which apply only in
    one cluster, and without ports and statements about other hosts."""
    return [
        structs.replace(
            claim, host=UNKNOWN_PEER, previous_host=UNKNOWN_PEER, generation=PROVISIONAL, tenure=0
        )
        for claim in sorted(claims, key=lambda claim: claim.key)
        if claim.kind in _LASTING
    ]


def save_claims(project: str, claims: Sequence[Claim]) -> Save:
    return Save(OWN_CLAIMS.kind, project, msgspec.json.encode(claims) if claims else None)
