"""A host confirms a reused address only when the former holder's record no longer applies there."""

from collections.abc import Callable

import msgspec
import pytest

from features.feature_rig import FeatureRig
from tulle.errors import UserError
from tulle.features.quarantine import confirmation
from tulle.features.quarantine.confirmation import Confirmation, Request
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key

OTHER, WEB = PeerName(2), "web.tulle.internal."


async def is_true(look: Callable[[], bool]) -> bool:
    return look()


async def is_up_to_date(*_: object) -> bool:
    return True


async def test_a_name_that_both_holders_have_must_be_dropped_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confirmation, "await_gossip", is_true)
    rig, former = FeatureRig(), Key(WEB, OTHER, "docker:former", 7)
    respond = Confirmation(rig.node, rig.core.rpc, is_up_to_date, is_up_to_date)._respond
    request, directory = Request(OTHER, [(7, [WEB])], ["docker:new"]), rig.node.names.directory
    for key in (former, former._replace(container="docker:new")):
        directory.add(Entry(key, 0, 0))
    with pytest.raises(UserError, match="it still has the DNS name web"):
        await respond(request)
    await respond(msgspec.convert([OTHER, request.names], Request))  # 0.16 sends no holders
    directory.discard(former)
    await respond(request)
