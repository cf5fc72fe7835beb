"""A lost peer's addresses are taken over only by force. Without force, the error has the probe's result."""

from types import SimpleNamespace
from typing import cast

import pytest
from node.host_rows import host_row

from tulle.core.ipam.addresses import Addresses
from tulle.core.node.peer_probe import PortState
from tulle.core.node.pending_requests import Tickets
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.ipam.takeover import TakenOver
from tulle.mesh.mesh_events import Address
from tulle.mesh.peername import PeerName
from tulle.node.hosts import Host, Role

LOST = PeerName(3)
PLACE = ("10.0.0.3", 6783)


class Stage:
    """An runner with an allocator that grants every takeover, and a door with an answer."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, door: PortState = PortState.SILENT) -> None:
        self.taken: list[bool] = []
        self.knocked: list[Address] = []
        self.reachable: set[PeerName] = set()
        self.risks = "h3 may run"
        self.place: Address | None = PLACE
        self.tickets = Tickets(lambda ticket: None)
        self.role = Role.KEYLESS
        hosts = SimpleNamespace(me=PeerName(1), others=list, find_to_remove=self._find)
        ipam = SimpleNamespace(takeovers=SimpleNamespace(risks=lambda peer: self.risks, start=self._takeover))
        self.node = node = SimpleNamespace(
            hosts=hosts, ipam=ipam, remove_host=lambda peer: None, members=None
        )
        node.containers = SimpleNamespace(reports=lambda _: False)
        runner = SimpleNamespace(node=node, tickets=self.tickets, pump=lambda: None)
        self.addresses = Addresses(cast(NodeRunner, runner))

        async def probe(address: Address) -> PortState:
            self.knocked.append(address)
            return door

        monkeypatch.setattr("tulle.core.ipam.addresses.probe", probe)

    def _find(self, text: str) -> Host:
        return host_row(LOST, "h3", role=self.role, connected=LOST in self.reachable, address=self.place)

    def _takeover(self, ticket: int, peer: PeerName, force: bool, now: object) -> None:
        self.taken.append(force)
        self.tickets.done(ticket, TakenOver(peer, (), ()))


@pytest.mark.parametrize("door", PortState)
async def test_no_probe_result_replaces_force(monkeypatch: pytest.MonkeyPatch, door: PortState) -> None:
    stage = Stage(monkeypatch, door)
    with pytest.raises(UserError, match=r"h3 may run\. .*10\.0\.0\.3:6783"):
        await stage.addresses.takeover("h3", force=False)
    assert (stage.taken, stage.knocked) == ([], [PLACE])


async def test_force_does_not_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(monkeypatch, PortState.OPEN)
    await stage.addresses.takeover("h3", force=True)
    assert (stage.taken, stage.knocked) == ([True], [])


async def test_a_reachable_peer_is_refused_without_a_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(monkeypatch, PortState.OPEN)
    stage.reachable.add(LOST)
    with pytest.raises(UserError, match=r"^h3 may run$"):
        await stage.addresses.takeover("h3", force=False)
    assert (stage.taken, stage.knocked) == ([], [])


async def test_a_peer_without_a_known_address_is_not_probed(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(monkeypatch)
    stage.place = None
    with pytest.raises(UserError, match="last address is not known"):
        await stage.addresses.takeover("h3", force=False)
    assert (stage.taken, stage.knocked) == ([], [])


@pytest.mark.parametrize("reachable", [True, False])
async def test_a_member_without_addresses_is_removed_only_by_force(
    monkeypatch: pytest.MonkeyPatch, reachable: bool
) -> None:
    stage = Stage(monkeypatch)
    stage.risks, stage.role = "", Role.PERMANENT
    stage.reachable |= {LOST} if reachable else set()
    removed: list[PeerName] = []
    view = SimpleNamespace(keys={LOST: b"key"})
    commands = SimpleNamespace(
        remove=removed.append, require_permanent=lambda: None, join_tokens=lambda now: []
    )
    stage.node.members = SimpleNamespace(view=view, commands=commands)
    with pytest.raises(UserError, match="is a member of the cluster"):
        await stage.addresses.takeover("h3", force=False)
    assert (stage.taken, removed) == ([], [])
    await stage.addresses.takeover("h3", force=True)
    assert (stage.taken, removed) == ([True], [LOST])
