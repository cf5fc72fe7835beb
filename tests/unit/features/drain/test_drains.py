"""Which hosts have confirmed the end of a drain."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
from node.host_rows import host_row

from tulle.errors import Kind, UserError
from tulle.features.drain.drains import Drains
from tulle.mesh.peername import PeerName
from tulle.node.versions import capabilities_of


@pytest.mark.parametrize(("version", "unconfirmed"), [("0.6.0", {}), ("0.12.0", {"h2": "too busy"})])
async def test_only_an_old_version_may_refuse(version: str, unconfirmed: dict[str, str]) -> None:
    node = MagicMock()
    node.hosts.__getitem__.return_value = host_row(
        PeerName(2), "h2", version=version, capabilities=capabilities_of(version)
    )
    rpc = Mock(call_for=AsyncMock(side_effect=UserError("too busy", 503, kind=Kind.REFUSED)))
    assert (await Drains(Mock(node=node), rpc, AsyncMock()).undo("")).unconfirmed == unconfirmed
