"""Which MAC addresses follow a peer to another short id."""

from tulle.datapath.tables import ShortId, Tables, sleeve_hop
from tulle.mesh.peername import PeerName
from tulle.node.short_id_moves import ShortIdMoves


def update(moves: ShortIdMoves, ids: dict[int, int], kept: tuple[int, ...] = ()) -> dict[ShortId, ShortId]:
    """``ids``: the short id of each reachable peer. ``kept``: further ids with a route."""
    routes = {ShortId(each): sleeve_hop(ShortId(each)) for each in (*ids.values(), *kept)}
    return moves.update({PeerName(name): ShortId(each) for name, each in ids.items()}, Tables(routes=routes))


def test_a_peer_that_returns_with_another_id_moves_once() -> None:
    moves = ShortIdMoves()
    assert update(moves, {1: 10, 2: 20}) == update(moves, {2: 20}) == {}
    assert update(moves, {1: 11, 2: 20}) == {10: 11}
    assert update(moves, {1: 11, 2: 20}) == {}


def test_the_move_waits_until_the_old_route_is_gone() -> None:
    moves = ShortIdMoves()
    assert update(moves, {1: 10}) == update(moves, {1: 11}, kept=(10,)) == {}
    assert update(moves, {1: 11}) == {10: 11}


def test_the_addresses_of_an_ids_next_owner_stay() -> None:
    moves = ShortIdMoves()
    for ids in ({1: 10}, {2: 10}, {}, {1: 11}):
        assert update(moves, ids) == {}
