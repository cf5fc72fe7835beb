"""Network channels of several hosts that gossip with each other."""

from collections.abc import Sequence

from tulle.instant import Instant
from tulle.mesh.channel import Channel
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel

NOW = Instant(1000.0, 1_700_000_000.0)
ONE, TWO = PeerName(1), PeerName(2)


def hosts(count: int = 2) -> list[NetworkChannel]:
    made = [NetworkChannel(PeerName(number + 1)) for number in range(count)]
    for channel in made:
        channel.hosts.known_peers({PeerName(number + 1) for number in range(count)})
    return made


def exchange(*networks: NetworkChannel, now: Instant = NOW) -> None:
    """Until nobody has news: three rounds are enough for an answer to an answer."""
    exchange_one(networks, now)
    exchange_one([one.hosts for one in networks], now)
    exchange_one(networks, now)


def exchange_one(channels: Sequence[Channel], now: Instant) -> None:
    for _ in range(3):
        for channel in channels:
            for other in channels:
                for payload in channel.encode_all("weave", now):
                    if other is not channel:
                        other.merge("weave", payload, PeerName(1), False, now)
    assert len({tuple(channel.encode_all("weave", now)) for channel in channels}) == 1
