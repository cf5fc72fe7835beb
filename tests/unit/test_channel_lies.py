"""What a broken or hostile member says must not stop others, or win for ever.

Everybody hears what the authors of ``test_channel_laws`` say, and the same with wrong numbers. Afterwards,
everybody still understands each other, and follows the next change of each author.
"""

from contextlib import suppress
from random import Random
from typing import Any

import msgspec
import pytest
from channel_models import AUTHORS, NOW, Containers, Groups, Keys, Names, Networks, Notes, OfChannel, Versions

from tulle.errors import BadMessage
from tulle.mesh.channel import Comparable
from tulle.mesh.peername import PeerName
from tulle.names import weave
from tulle.names.entry import Entry, Key
from tulle.names.nameserver import Nameserver

EXTREMES = [
    *(0, 1, 2, 255, 1 << 31, (1 << 32) - 1, 1 << 32, 1 << 48, (1 << 53) - 1, 1 << 53, 1 << 62),
    *((1 << 62) - 1, (1 << 63) - 1, (1 << 64) - 1, -1, -(1 << 31), -(1 << 63)),
]
ROUNDS = 40


def wrong(payload: bytes, rng: Random) -> bytes:
    """The same message with one wrong number."""
    with suppress(BadMessage):
        return _wrong_name(payload, rng)
    with suppress(msgspec.MsgspecError):
        content = msgspec.msgpack.decode(payload[1:])
        if isinstance(content, list) and content:
            _change_one(content, rng)
            return payload[:1] + msgspec.msgpack.encode(content)
    size, at = rng.choice((1, 2, 4, 8)), rng.randrange(1, len(payload))
    window = rng.choice((b"\0", b"\x7f", b"\xff")) * size
    return payload[:at] + window[: len(payload) - at] + payload[at + size :]


def _wrong_name(payload: bytes, rng: Random) -> bytes:
    entries = weave.decode(payload).entries
    if not entries:
        return payload
    entry = rng.choice(entries)
    fields = [entry.key.origin, entry.key.address, entry.version, entry.tombstone]
    fields[rng.randrange(4)] = rng.choice(EXTREMES)
    origin, address, version, tombstone = fields
    key = Key(entry.key.hostname, PeerName(origin % (1 << 64)), entry.key.container, address % (1 << 64))
    return weave.encode(1, {key: Entry(key, max(version, -(1 << 63)) % (1 << 63), tombstone % (1 << 63))})


def _change_one(content: list[Any], rng: Random) -> None:
    """Change a number anywhere in nested lists."""
    places = list(_numbers(content))
    if places:
        where, at = rng.choice(places)
        where[at] = rng.choice(EXTREMES)


def _numbers(content: list[Any]) -> Any:
    for at, one in enumerate(content):
        if isinstance(one, list):
            yield from _numbers(one)
        elif isinstance(one, dict):
            yield from _numbers([value for value in one.values() if isinstance(value, list)])
        elif isinstance(one, int):
            yield content, at


def valid(channel: Any) -> Any:
    """All records, without removed ones."""
    if isinstance(channel, Comparable):
        return channel.digest(True, NOW)
    return tuple(channel.encode_all("weave", NOW))


def exchange(kind: OfChannel) -> None:
    """Let everybody hear everybody, with answers."""
    for _ in range(3):
        for name, author in kind.authors.items():
            if isinstance(author, Nameserver):
                author.collect()
                author.written()
            for other in kind.authors.values():
                for payload in kind.everything(author) if other is not author else ():
                    _hear(other, payload, author, name)


def _hear(other: Any, payload: bytes, author: Any, name: PeerName) -> None:
    merged = other.merge("weave", payload, name, False, NOW)
    for answer in other.encode_some("weave", merged.outdated, NOW):
        author.merge("weave", answer, other, False, NOW)


@pytest.mark.slow
@pytest.mark.parametrize("kind_of_state", [Containers, Groups, Keys, Names, Networks, Notes, Versions])
@pytest.mark.parametrize("seed", range(3))
def test_wrong_numbers_of_a_member_do_not_last(kind_of_state: type[OfChannel], seed: int) -> None:
    rng = Random(f"{kind_of_state.__name__}/{seed}")
    for _ in range(ROUNDS):
        kind = kind_of_state()
        said = [payload for _ in range(4) for payload in kind.say(rng.choice(AUTHORS), rng)]
        for payload in rng.choices(said, k=6) if said else ():
            lie = wrong(payload, rng)
            for author in rng.sample(AUTHORS, 2):
                with suppress(BadMessage):
                    kind.authors[author].merge("weave", lie, AUTHORS[0], False, NOW)
        exchange(kind)
        for author in AUTHORS:
            kind.say(author, rng)
            expected = valid(kind.authors[author])
            exchange(kind)
            known = {valid(one) for one in kind.authors.values()}
            assert len(known) == 1
            assert (
                known == {expected} or kind_of_state is Networks
            )  # others may need a network that it removed
