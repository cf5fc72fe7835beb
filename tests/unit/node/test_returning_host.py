"""A host's version arrives after the host appears in the topology. Meanwhile it is not Weave Net."""

import pytest

from node.world import Member, World
from tulle import __version__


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


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_an_absent_host_may_return_with_the_previous_release(is_upgraded: bool) -> None:
    """Its version is forgotten, but only an upgraded host has left its containers' records."""
    world = World()
    one = world.add(1, password=b"secret", version=__version__)
    two = world.add(2, password=b"secret", version=__version__ if is_upgraded else "0.15.0")
    if not is_upgraded:
        two.node.containers._write("h", b"")  # 0.15 lacks this channel
    world.join(two, one)
    world.pass_time(15)
    assert one.node.hosts.may_have_previous_release() is not is_upgraded
    world.kill(two)
    world.pass_time(60)
    assert not one.node.hosts[two.node.mesh.self_name].version
    assert one.node.hosts.may_have_previous_release() is not is_upgraded
