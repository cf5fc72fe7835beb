"""Whom ``cluster encrypt`` makes a member, and between whom it requires an open UDP port."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from testlib.stand_ins import UNUSED
from tulle.errors import UserError
from tulle.features.membership import locking
from tulle.features.membership.locking import Locking, Ready
from tulle.features.membership.schema import LockTerms
from tulle.membership.host_key import HostKey


def on_first_host(
    monkeypatch: pytest.MonkeyPatch, responses: dict[int, Ready | UserError], routed_afterwards: set[int]
) -> Locking:
    """The survey gets ``responses``. Until then, exactly those hosts are connected. h3's key is stored."""
    hosts = {peer: SimpleNamespace(id=peer, display_name=f"h{peer}", address=None) for peer in (1, 2, 3)}
    for host in hosts.values():
        host.name = host.display_name
    monkeypatch.setattr(locking, "find_among", lambda name, _: hosts[int(name[1])])
    monkeypatch.setattr(locking, "PeerKeys", lambda *_: AsyncMock(keys={3: b"3"}))
    node = MagicMock(members=None, ipam=None, mesh=Mock(self_name=1))
    node.hosts.__getitem__.side_effect = hosts.get
    node.hosts.routed.return_value = node.hosts.connected.return_value = set(responses)

    async def call_each(*_: object) -> dict[int, Ready | UserError]:
        node.hosts.routed.return_value = routed_afterwards
        return responses

    core = SimpleNamespace(runner=SimpleNamespace(node=node), disk=AsyncMock(), rpc=Mock(call_each=call_each))
    return Locking(Mock(), core, HostKey(bytes(32)), [], UNUSED, UNUSED)


@pytest.mark.parametrize(("without", "blocked"), [("h3", []), ("h2", ["h1 and h3"])])
async def test_only_members_need_an_open_port(
    without: str, blocked: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    responses = {1: Ready(b"1", ["h3"]), 2: Ready(b"2", []), 3: Ready(b"3", ["h1"])}
    encrypting = on_first_host(monkeypatch, responses, {1, 2, 3})
    assert (await encrypting.lock(LockTerms(without=[without], preview=True))).blocked == blocked


@pytest.mark.parametrize(
    ("response", "has_route_afterwards", "expected"),
    [
        (Ready(b"3", []), True, "ready"),
        (Ready(b"3", []), False, "ready"),
        (UserError("it has no room"), True, "outside"),
        (UserError("it has just stopped"), False, "off"),
        (None, True, "off"),
        (None, False, "off"),
    ],
)
async def test_a_known_host_is_in_exactly_one_list(
    response: Ready | UserError | None,
    has_route_afterwards: bool,
    expected: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    responses = {1: Ready(b"1", [])} | ({} if response is None else {3: response})
    encrypting = on_first_host(monkeypatch, responses, {1, 3} if has_route_afterwards else {1})
    preview = await encrypting.lock(LockTerms(preview=True))
    lists = ["off" if host.off else "ready" for host in preview.members[1:]]
    assert lists + ["outside"] * len(preview.outside) == [expected]
