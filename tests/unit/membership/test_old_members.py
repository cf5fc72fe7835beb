"""Membership after the hosts that a member has known were replaced."""

import math
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from features.feature_rig import FeatureRig

from membership.members_lab import Lab, shake_hands
from tulle.core.node.runner import NodeRunner
from tulle.features.membership.members import Members
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.former_hosts import DAY
from tulle.membership.host_key import HostKey
from tulle.mesh.peername import PeerName


def join_and_forget(lab: Lab, admitter: int) -> ThisHost:
    """Host 9 joins with a reusable token of host 1, and later removes the host that admitted it."""
    lab.introduce()
    token = lab.hosts[1].commands.invite(3600, lab.now, reusable=True)
    lab.settle(1)
    me = ThisHost(HostKey.from_seed(b"9" * 32), PeerName(9), "h9", None, token, joins=True)
    lab.add(9, new := MembersChannel(me, lab.rng))
    assert shake_hands(new, 9, lab.hosts[admitter], admitter)
    lab.settle(1)
    lab.hosts[1].commands.rotate(b"second")
    if admitter != 1:
        lab.hosts[1].gatekeeper.admit(PeerName(9), me.key.public)
    lab.settle(1)
    lab.groups = [set(lab.hosts) - {admitter}]
    new.commands.remove(PeerName(admitter))
    new.commands.rotate(b"third")
    lab.settle(1)
    lab.now = lab.now.later(2 * DAY)
    lab.settle(1)
    assert lab.hosts[admitter].own.public not in new.view.hosts
    return me


def restarted(lab: Lab, me: ThisHost) -> MembersChannel:
    return MembersChannel(me, lab.rng, [(*key, value) for key, value in lab.records[9].items()])


@pytest.mark.gate
@pytest.mark.parametrize("has_record", [True, False], ids=["current", "upgraded"])
def test_the_forgotten_creator_of_a_token_stays_removed(has_record: bool) -> None:
    lab = Lab(1)
    me = join_and_forget(lab, admitter=1)
    if not has_record:
        lab.records[9].pop(("joined", "token"), None)
    for host in (restarted(lab, me), lab.hosts[9]):
        assert not host.gatekeeper.is_member(PeerName(1), lab.hosts[1].own.public)
        assert host.gatekeeper.invitation is None
        assert host.commands.invite(3600, lab.now).key == me.key.public


def test_a_token_stays_used_when_its_admission_is_forgotten() -> None:
    lab = Lab(2)
    assert restarted(lab, join_and_forget(lab, admitter=2)).gatekeeper.invitation is None


def test_a_member_returns_after_a_chain_of_revocations() -> None:
    lab = Lab(6)
    lab.groups = [{1, 2, 3}]
    lab.settle(1)
    lab.hosts[1].commands.revoke(lab.hosts[3].own.public, b"second", since=math.inf)
    lab.settle(1)
    for old, new in ((1, 4), (4, 5), (5, 6)):
        lab.launch(new, lab.hosts[old].gatekeeper.password, joins=True)
        lab.groups = [{old, new}]
        lab.settle(1)
        lab.hosts[new].commands.revoke(lab.hosts[old].own.public, b"password %d" % new, since=math.inf)
    assert shake_hands(lab.hosts[2], 2, lab.hosts[6], 6)
    lab.groups = [{2, 6}]
    lab.settle(1)
    assert lab.members(2) == lab.members(6) == {2, 6}


def test_a_removed_host_that_is_still_in_the_topology_does_not_block_a_rotation(tmp_path: Path) -> None:
    lab = Lab(2)
    lab.introduce()
    lab.hosts[1].commands.remove(PeerName(2))
    mesh = SimpleNamespace(
        self_name=1, peers=lambda: dict.fromkeys((1, 2)), label=str, neighbours_with_keys=set
    )
    members = Members(
        Mock(
            NodeRunner, node=SimpleNamespace(members=lab.hosts[1], mesh=mesh), spawn=lambda work: work.close()
        ),
        FeatureRig().core.rpc,
        tmp_path,
    )
    assert members._check_keyless_hosts(force=False) == []


async def test_a_rotation_does_not_list_its_own_host_as_outdated(tmp_path: Path) -> None:
    """A host confirms a change in its next description, which may follow the command's response."""
    lab = Lab(2)
    lab.introduce()
    mesh = SimpleNamespace(self_name=1, peers=dict, neighbours_with_keys=set)
    node = SimpleNamespace(members=lab.hosts[1], mesh=mesh, hosts=SimpleNamespace(others=list))
    members = Members(
        Mock(NodeRunner, node=node, spawn=lambda work: work.close()), FeatureRig().core.rpc, tmp_path
    )
    assert len((await members.rotate("new password", force=False)).outdated) == 1
