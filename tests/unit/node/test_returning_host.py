"""A host's version arrives after the host appears in the topology. Meanwhile it is not Weave Net."""

from node.world import Member, World


class WatchedWorld(World):
    """Records what the first host believes after each message."""

    def __init__(self) -> None:
        super().__init__()
        self.without_version: set[str] = set()
        self.limited: set[str] = set()

    def _serve(self, member: Member) -> int:
        hosts = self.members["10.0.0.1"].node.hosts
        self.without_version |= {hosts[peer].name for peer in hosts.others() if not hosts[peer].version}
        self.limited |= {host.name for host in hosts.without_ebpf()}
        return super()._serve(member)


def test_a_host_that_joins_or_returns_is_never_taken_for_weave_net() -> None:
    world = WatchedWorld()
    one, two = world.pair()
    world.pass_time(15)
    world.kill(two)
    world.pass_time(15)
    world.join(world.add(2, two.disk), one)
    world.pass_time(15)
    assert world.without_version == {"h2"}
    assert not world.limited
