"""Fuzzing of channels with records of each host: any messages of other peers, over the life of a channel."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from source import Source

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.channel import Channel
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.networks.channel import Entry, NetworkChannel
from tulle.networks.host_advertisements import HostAdvertisements, uses_network
from tulle.networks.network import Network
from tulle.networks.note_channel import Advertisement
from tulle.node.closed_ports import ClosedPorts
from tulle.node.versions import PeerVersions
from tulle.resources.channel import PublishedPort, SettingsChannel

ME = PeerName(0x020000000001)
PEERS = {
    name: PeerSummary(name, "", 7, 1, None, ())
    for name in (PeerName(0x020000000000 + number) for number in range(1, 5))
}
NOW = Instant(1000.0, 1_700_000_000.0)
SHOP = Network(name="shop", subnet="10.99.0.0/24")
IDENT = b"12345678"
NUMBERS = (0, 1, 2, 1 << 16, 1 << 24, 1 << 32, 1 << 53, (1 << 64) - 1, -1)


def _networks() -> NetworkChannel:
    channel = NetworkChannel(ME)
    channel.hosts.known_peers(PEERS)
    channel.create(SHOP, NOW)
    channel.advertise("box", SHOP, [uses_network(SHOP)])
    return channel


def _notes() -> HostAdvertisements:
    return _networks().hosts


def _versions() -> PeerVersions:
    channel = PeerVersions(ME, 7, "1")
    channel.known_peers(PEERS)
    return channel


def _ports() -> ClosedPorts:
    channel = ClosedPorts(ME, 7, [80])
    channel.known_peers(PEERS)
    return channel


def _settings() -> SettingsChannel:
    channel = SettingsChannel()
    channel.add(IDENT, PublishedPort("tcp", 443, "web", 8443))
    return channel


def _packed(source: Source) -> bytes:
    """A message about networks or hosts with any numbers."""
    numbers = [source.pick(NUMBERS) for _ in range(3)]
    network = Entry(SHOP.body, *numbers)
    note = Advertisement(source.pick((*PEERS, *NUMBERS)), numbers[0], numbers[1], (SHOP.id,), b"\1")
    port = msgspec.msgpack.encode(["port", "tcp", numbers[0], "web", numbers[1]])
    gateway = msgspec.msgpack.encode(["gateway", "10.0.0.0/8", [numbers[0]]])
    settings = [(source.pick((IDENT, b"another!")), source.pick((port, gateway, b"")))]
    content: Any = source.pick((([network],), [note], (settings,)))
    return b"\1" + msgspec.msgpack.encode(content)


def fuzz(make: Callable[[], Channel]) -> Callable[[bytes], None]:
    """A target: what the channel says after each message must be what a peer can read."""

    def target(data: bytes) -> None:
        source, channel, reader, now = Source(data), make(), make(), NOW
        while source.more():
            payload = _packed(source) if source.number() % 4 else source.piece()
            with suppress(BadMessage):
                sender = source.pick(tuple(PEERS))
                merged = channel.merge("weave", payload, sender, bool(source.number() % 2), now)
                assert merged.fresh | merged.outdated <= merged.received
                for answer in channel.encode_some("weave", merged.received, now):
                    reader.merge("weave", answer, ME, False, now)
            now = now.later(source.number())
            for state in channel.encode_all("weave", now):
                reader.merge("weave", state, ME, False, now)

    return target


CHANNELS: dict[str, Callable[[], Channel]] = {
    "life-of-networks": _networks,
    "life-of-host-notes": _notes,
    "life-of-versions": _versions,
    "life-of-ports": _ports,
    "life-of-settings": _settings,
}


def channel_seeds() -> list[bytes]:
    """Real messages of all of these channels."""
    said = [payload for make in CHANNELS.values() for payload in make().encode_all("weave", NOW)]
    return [b"\0" + len(payload).to_bytes(2, "big") + payload for payload in said]
