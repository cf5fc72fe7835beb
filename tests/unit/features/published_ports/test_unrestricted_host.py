"""How often a host asks others for their ``--published-addresses``."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

from tulle.features.published_ports.unrestricted_host import UnrestrictedHost


async def test_a_host_is_asked_again_after_its_restart_but_not_after_an_outage() -> None:
    node, rpc = MagicMock(), Mock()
    node.hosts.me = 1
    rpc.call_each = AsyncMock(side_effect=lambda peers, *_: dict.fromkeys(peers, "192.0.2.0/24"))
    host = UnrestrictedHost(rpc, node, SimpleNamespace(addresses=(), allowed=True), lambda: False)
    node.hosts.__getitem__.return_value.display_name = "other"

    async def asked(uids: dict[int, int]) -> set[int]:
        node.hosts.others.return_value = list(uids)
        node.mesh.peers.return_value = {peer: SimpleNamespace(uid=uid) for peer, uid in uids.items()}
        await host.check.finish()
        assert bool(host.problems()) == bool(uids), "only connected hosts count"
        return set(rpc.call_each.call_args.args[0])

    assert await asked({2: 20, 3: 30}) == {2, 3}
    assert await asked({}) == set()
    assert await asked({2: 20, 3: 31}) == {3}
