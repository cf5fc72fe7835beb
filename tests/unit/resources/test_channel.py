"""The channel of cluster-wide settings."""

import msgspec
import pytest
from msgspec.structs import replace

from tulle.errors import UserError
from tulle.instant import Instant
from tulle.membership.host_key import HostKey
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.peername import PeerName
from tulle.resources import channel as settings_channel
from tulle.resources.channel import ID_SIZE, Gateway, PublishedPort, Setting, SettingsChannel, check
from tulle.resources.vpn import Client

NOW = Instant(0.0, 0.0)
PEER = PeerName(1)
WEB = PublishedPort("tcp", 443, "web", 8443)
IDENT = b"12345678"
OWNER = HostKey(b"a" * 32)
ANNA = Client("anna", b"k" * 32, "10.32.0.7/12", "", (1, 2)).signed(OWNER)


def hear(channel: SettingsChannel, *entries: tuple[bytes, object]) -> int:
    """How much of this is new to the channel."""
    encoded = [(ident, msgspec.msgpack.encode(one) if one else b"") for ident, one in entries]
    return len(channel.merge("weave", pack(1, (encoded,)), PEER, False, NOW).fresh)


def restarted(channel: SettingsChannel) -> SettingsChannel:
    return SettingsChannel((one.kind, one.key, one.value or b"") for one in channel.collect())


def test_a_removed_setting_stays_removed() -> None:
    here, away = SettingsChannel(), SettingsChannel()
    here.add(IDENT, WEB)
    hear(away, (IDENT, WEB))
    here.remove(WEB)
    here = restarted(here)
    assert not here.all()
    for payload in away.encode_all("weave", NOW):
        here.merge("weave", payload, PEER, False, NOW)
    assert not here.all()
    for payload in here.encode_all("weave", NOW):
        away.merge("weave", payload, PEER, False, NOW)
    assert not away.all()


IMPOSSIBLE: list[Setting] = [
    PublishedPort("tcp", 0, "web", 80),
    PublishedPort("tcp", 443, "web", 65536),
    PublishedPort("icmp", 443, "web", 80),
    PublishedPort("tcp", 443, "\x1b[2J", 80),
    PublishedPort("tcp", 443, "web", 80, "\x1b[2J"),
    PublishedPort("tcp", 443, "web", 80, "x" * 300),
    Gateway("192.168.8.1/24", (1,)),
    Gateway("fe80::%\x1b/64", (1,)),
    Gateway("192.168.8.0/24", (1 << 48,)),
    Gateway("169.254.0.0/16", (1,)),
    Gateway("192.168.8.0/24", ()),
    Gateway("192.168.8.0/24", (1,), "\x1b[2J"),
    Gateway("192.168.8.0/24", (1,), "", "169.254.169.254"),
    replace(ANNA, address="10.32.0.8/12"),
    replace(ANNA, added_by=HostKey(b"b" * 32).public),
    replace(ANNA, name="anna\n").signed(OWNER),
    replace(ANNA, address="127.0.0.1/8").signed(OWNER),
    replace(ANNA, key=b"short").signed(OWNER),
]


@pytest.mark.parametrize("setting", IMPOSSIBLE, ids=repr)
def test_an_impossible_setting_is_refused_alone(setting: Setting) -> None:
    with pytest.raises(UserError):
        check(setting)
    channel = SettingsChannel()
    assert hear(channel, (b"bad-bad!", setting), (IDENT, WEB), (b"short", WEB), (b"garbage!", 7)) == 1
    assert channel.all() == [WEB]
    stored = [("setting", "00" * 8, msgspec.msgpack.encode(setting)), ("setting", "11" * 8, b"\xc1")]
    assert not SettingsChannel(stored).all()


def test_a_removed_client_cannot_return_with_another_id() -> None:
    channel = SettingsChannel()
    assert hear(channel, (ANNA.digest(ID_SIZE), ANNA)) == 1
    assert restarted(channel).all() == [ANNA]
    channel.remove(ANNA)
    assert hear(channel, (ANNA.digest(ID_SIZE), ANNA), (IDENT, ANNA)) == 0
    with pytest.raises(UserError, match="new key"):
        channel.add(ANNA.digest(ID_SIZE), ANNA)
    assert not channel.all()


def test_settings_of_later_versions_are_passed_on() -> None:
    channel = SettingsChannel()
    hear(channel, (IDENT, ("printer", "anna")))
    assert not channel.all()
    assert b"anna" in b"".join(restarted(channel).encode_all("weave", NOW))


def test_an_existing_setting_can_always_be_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(settings_channel, "MAX_SETTINGS", 1)
    monkeypatch.setattr(settings_channel, "MAX_REMOVED", 1)
    channel = SettingsChannel()
    assert hear(channel, (b"removed1", None), (b"removed2", None), (IDENT, WEB)) == 2
    with pytest.raises(UserError, match="remove some first"):
        channel.add(b"87654321", PublishedPort("tcp", 80, "web", 80))
    channel.remove(WEB)
    assert not channel.all()
