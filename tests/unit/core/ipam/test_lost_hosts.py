"""``host rm --unreachable-for`` probes every host, and all of them together."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
from node.host_rows import host_row

from tulle.core.ipam.lost_hosts import remove_lost_hosts
from tulle.core.node.peer_probe import PortState
from tulle.core.node.runner import now
from tulle.mesh.mesh_events import Address
from tulle.mesh.peername import PeerName, format_name
from tulle.node.hosts import Role


async def test_only_silent_machines_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    states = {1: PortState.SILENT, 2: PortState.CLOSED, 3: PortState.OPEN}
    all_probes = asyncio.Barrier(len(states))

    async def probe(address: Address) -> PortState:
        await asyncio.wait_for(all_probes.wait(), 30)
        return states[address[1]]

    monkeypatch.setattr("tulle.core.ipam.lost_hosts.probe", probe)
    node = Mock(members=None, without_daemon=lambda _: ())
    node.datapath.missed_time.last_reached = dict
    node.mesh.connector.table.host_responds.return_value = False
    places = {peer: ("192.0.2.1", peer) for peer in states}
    node.hosts = MagicMock(others=list)
    node.hosts.__getitem__.side_effect = lambda peer: host_row(peer, "", address=places.get(peer))
    node.ipam.peers.absences.unreachable_owners = dict.fromkeys((*states, 4), now().mono - 100)
    addresses = AsyncMock(tokens_of=lambda _: (), containers_of=lambda _: ())
    result = await remove_lost_hosts(node, addresses, 10, force=True)
    addresses.takeover.assert_awaited_once_with(format_name(PeerName(1)), force=True)
    assert len(result.kept) == 3


@pytest.mark.parametrize("reason", ["is ephemeral", "still responds", "has returned"])
async def test_a_silent_port_alone_frees_no_addresses(monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    peer = PeerName(1)
    unreachable = {peer: now().mono - 100}

    async def probe(_address: Address) -> PortState:
        if reason == "has returned":
            unreachable.clear()
        return PortState.SILENT

    monkeypatch.setattr("tulle.core.ipam.lost_hosts.probe", probe)
    node = Mock(members=None, without_daemon=lambda _: (), hosts=MagicMock(others=list))
    node.datapath.missed_time.last_reached = dict
    node.mesh.connector.table.host_responds.return_value = reason == "still responds"
    role = Role.EPHEMERAL if reason == "is ephemeral" else Role.KEYLESS
    node.hosts.__getitem__.return_value = host_row(peer, "", address=("192.0.2.1", 1), role=role)
    node.ipam.peers.absences.unreachable_owners = unreachable
    addresses = AsyncMock(tokens_of=lambda _: (), containers_of=lambda _: ())
    (kept,) = (await remove_lost_hosts(node, addresses, 10, force=True)).kept
    assert reason in kept.reason
    addresses.takeover.assert_not_called()
