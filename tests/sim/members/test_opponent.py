"""Some runs of the two opponents; ``many_seeds`` plays more."""

import pytest
from node_opponent import NodeDuel, node_duel
from opponent import duel

from tulle.mesh.config import MeshConfig
from tulle.sim.nat import Kind

SEEDS = (1, 2, 3, 45041, 75064, 605045, 1000438)


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("with_owner_key", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_compromised_host_gains_nothing_after_it_was_revoked(seed: int, with_owner_key: bool) -> None:
    assert duel(seed, with_owner_key) == ""


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 8, 13, 16])
def test_nothing_of_a_revoked_host_remains_whatever_it_sends(seed: int) -> None:
    """Each of these seeds finds a violation in 0.13."""
    assert node_duel(seed) == ""


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("move", ["say_it_has_left", "announce_another_id", "connect_with_another_id"])
def test_a_revoked_host_loses_its_direct_paths(move: str) -> None:
    game = NodeDuel(1, Kind.PORT_RESTRICTED, wireguard=True, is_hidden=True, is_ephemeral=False)
    game.play(move)
    assert game.revoke() == ""


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize("move", ["connect_with_another_id", "connect_without_its_key"])
def test_a_revoked_host_keeps_no_tunnel_in_a_trusted_subnet(
    move: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its kernel keeps replying, like that of a host whose daemon restarts."""
    monkeypatch.setattr(MeshConfig, "trusts", lambda *_: True)
    game = NodeDuel(1, Kind.PORT_RESTRICTED, wireguard=False, is_hidden=False, is_ephemeral=False)
    game.play(move)
    game.play("stop_its_daemon")
    assert game.opponent.addresses[0] in game.operator.kernel.senders
    assert game.revoke() == ""


@pytest.mark.gate
@pytest.mark.slow
def test_repeated_messages_end_no_direct_path() -> None:
    game = NodeDuel(1, Kind.PORT_RESTRICTED, wireguard=False, is_hidden=False, is_ephemeral=False)
    assert game.play("repeat_messages") == ""
