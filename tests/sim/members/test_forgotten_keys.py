"""What a daemon has in memory cannot decrypt container traffic of earlier epochs."""

import gc
from collections.abc import Iterator
from itertools import product
from types import ModuleType
from unittest.mock import patch

import pytest
from nacl.bindings import crypto_scalarmult, crypto_scalarmult_base

from tulle.datapath.sleeve import transport
from tulle.datapath.sleeve.commands import NativePath
from tulle.datapath.sleeve.key_derivation import link_path
from tulle.datapath.transport import Neighbour
from tulle.membership.handshake import session
from tulle.membership.handshake.session import HostKeySession
from tulle.sim.settings import Settings
from tulle.sim.world import World


def reachable(start: object) -> Iterator[object]:
    """Every object that can be reached from this one."""
    seen, waiting = {id(start)}, [start]
    while waiting:
        found = waiting.pop()
        yield found
        for one in gc.get_referents(found):
            if id(one) not in seen and not isinstance(one, type | ModuleType):
                seen.add(id(one))
                waiting.append(one)


@pytest.mark.slow
def test_hosts_forget_the_secrets_from_which_the_first_epoch_follows() -> None:
    path_secrets: set[bytes] = set()
    private_keys: set[bytes] = set()

    def open_path(near: Neighbour) -> NativePath:
        assert near.session_key
        path_secrets.add(near.session_key)
        return link_path(near)

    class Session(HostKeySession):
        def __init__(self, *settings: object, **named: object) -> None:
            super().__init__(*settings, **named)  # type: ignore[arg-type]
            private_keys.add(self._private_key)

    with patch.object(transport, "link_path", open_path), patch.object(session, "HostKeySession", Session):
        world = World(Settings(hosts=2, sleeve=True, password=b"secret"), "1")
        for number in (1, 2):
            world.start(number)
        world.clock.run_until(world.clock.mono + 30)
    shared = {crypto_scalarmult(a, crypto_scalarmult_base(b)) for a, b in product(private_keys, repeat=2)}
    assert path_secrets
    assert private_keys
    for machine in world.machines.values():
        assert machine.daemon is not None
        assert [link.encrypted for link in machine.daemon.node.mesh.links()] == [True]
        kept = {bytes(one) for one in reachable(machine.daemon.node) if isinstance(one, bytes | bytearray)}
        assert not kept & (path_secrets | private_keys | shared)
