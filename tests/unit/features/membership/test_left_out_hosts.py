"""Hosts that ``cluster encrypt --without`` leaves out."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from tulle.features.membership import locking
from tulle.features.membership.locking import Locking, Ready
from tulle.features.membership.schema import LockTerms
from tulle.membership.host_key import HostKey


@pytest.mark.parametrize(("without", "blocked"), [("h3", []), ("h2", ["h1 and h3"])])
async def test_only_members_need_an_open_port(
    without: str, blocked: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts = {peer: Mock(id=peer, display_name=f"h{peer}", address=None) for peer in (1, 2, 3)}
    for host in hosts.values():
        host.name = host.display_name
    monkeypatch.setattr(locking, "find_among", lambda name, _: hosts[int(name[1])])
    monkeypatch.setattr(locking, "PeerKeys", lambda *_: AsyncMock(keys={}))
    node = MagicMock(members=None, ipam=None, mesh=Mock(self_name=1))
    node.hosts.__getitem__.side_effect = hosts.get
    node.hosts.routed.return_value = node.hosts.connected.return_value = set(hosts)
    responses = {1: Ready(b"1", ["h3"]), 2: Ready(b"2", []), 3: Ready(b"3", ["h1"])}
    core = Mock(
        runner=Mock(node=node), disk=AsyncMock(), rpc=Mock(call_each=AsyncMock(return_value=responses))
    )
    encrypting = Locking(Mock(), core, HostKey(bytes(32)), [], Mock(), Mock())
    assert (await encrypting.lock(LockTerms(without=[without], preview=True))).blocked == blocked
