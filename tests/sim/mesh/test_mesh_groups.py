"""The channel of multicast groups over whole clusters: updates spread immediately, even via hosts that do not
know the channel."""

from ipaddress import IPv4Address

from sim.mesh.cluster import Cluster
from testlib.multicast_groups import group_of
from tulle.datapath.multicast.channel import GroupChannel
from tulle.datapath.multicast.record import Group, Interest
from tulle.mesh.peername import PeerName

GROUP = group_of(IPv4Address("239.1.2.3"))


class Line:
    """Hosts in a line; those not in ``knowing`` only relay, as Weave Net's peers do."""

    def __init__(self, count: int, knowing: set[int]) -> None:
        self.cluster = Cluster(latency=0.005)
        self.channels = {number: GroupChannel(PeerName(number)) for number in knowing}
        for number in range(1, count + 1):
            before = [number - 1] if number > 1 else []
            channels = [self.channels[number]] if number in knowing else []
            host = self.cluster.start(number, *before, channels=channels, discovery=False)
            if number in knowing:
                self.channels[number].known_peers(host.mesh.peers())
        self.cluster.run_until(lambda: self.cluster.sees_all() and self.cluster.agrees(), limit=10)

    def want(self, number: int, *groups: Group) -> None:
        host = self.cluster.hosts[number]
        host.run(lambda: self.channels[number].want(groups, "", self.cluster.network.clock.now))

    def known(self) -> set[str]:
        """The states of all who know the channel: one, if they agree."""
        return {str(sorted(channel.interests.items())) for channel in self.channels.values()}


def test_a_joined_group_is_known_immediately_across_many_hops() -> None:
    line = Line(6, {1, 2, 3, 4, 5, 6})
    line.want(1, GROUP)
    line.cluster.run(0.2)
    assert line.channels[6].interests[PeerName(1)] == Interest(1, frozenset({GROUP}))


def test_peers_without_the_channel_forward_it() -> None:
    line = Line(4, {1, 4})
    for number in (1, 4):
        line.want(number)
    line.cluster.run(1)
    line.want(1, GROUP)
    line.cluster.run(0.2)
    assert line.channels[4].interests[PeerName(1)].groups == {GROUP}
    line.want(1)
    line.cluster.run(1)
    assert line.channels[4].interests[PeerName(1)].groups == frozenset()
    assert len(line.known()) == 1


def test_groups_joined_on_both_sides_of_a_partition_are_known_after_it() -> None:
    line = Line(4, {1, 2, 3, 4})
    for number in (1, 2, 3, 4):
        line.want(number)
    line.cluster.run(1)
    line.cluster.cut([1, 2], [3, 4], reset=True)
    line.cluster.run(1)
    line.want(1, GROUP)
    line.want(4, GROUP)
    line.cluster.run(1)
    line.cluster.network.heal()
    line.cluster.run_until(line.cluster.agrees, limit=60)
    line.cluster.run(1)
    assert len(line.known()) == 1
    assert line.channels[3].interests[PeerName(1)].groups == {GROUP}
    assert line.channels[2].interests[PeerName(4)].groups == {GROUP}


def test_messages_lost_during_a_topology_change_are_repeated_soon() -> None:
    line = Line(3, {1, 2, 3})
    line.want(1, GROUP)
    line.want(3)
    line.cluster.run(5)
    line.channels[3].peers_gone([PeerName(1)])
    line.cluster.start(4, 3, discovery=False)
    line.cluster.run(4)
    assert line.channels[3].interests[PeerName(1)].groups == {GROUP}
