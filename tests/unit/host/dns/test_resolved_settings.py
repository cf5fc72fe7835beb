"""What systemd-resolved is told."""

from ipaddress import IPv4Address

import pytest

from tulle.host.dns import resolved


async def test_the_server_is_set_last(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[tuple[str, ...]] = []
    monkeypatch.setattr(resolved, "_resolvectl", lambda *words: told.append(words))
    await resolved.Resolved("nowhere", IPv4Address("169.254.53.53"), "tulle.internal").configure()
    assert told[-1] == ("dns", "nowhere", "169.254.53.53")


@pytest.mark.parametrize(
    ("version", "servers", "has_fallback", "relies"),
    [
        (252, "Global:\nLink 2 (eth0):\nLink 3 (tulle): 169.254.53.53\n", True, True),
        (257, "Global:\nLink 2 (eth0):\n", True, False),
        (252, "Global:\nLink 2 (eth0):\n", False, False),
        (252, "Global:\nLink 2 (eth0): 192.0.2.1\n", True, False),
        (252, "Global: 2001:db8::1\nLink 2 (eth0):\n", True, False),
    ],
)
async def test_fallback_servers_stay_in_use(
    monkeypatch: pytest.MonkeyPatch, version: int, servers: str, has_fallback: bool, relies: bool
) -> None:
    printed = {
        ("--version",): f"systemd {version} ({version}.1-1)\n",
        ("dns",): servers,
        ("status",): "Global\n" + "Fallback DNS Servers: 192.0.2.9\n" * has_fallback,
    }
    monkeypatch.setattr(resolved, "is_running", lambda: True)
    monkeypatch.setattr(resolved, "_resolvectl", lambda *words: printed.get(words, ""))
    settings = resolved.Resolved("tulle", IPv4Address("169.254.53.53"), "tulle.internal")
    (difference,) = await settings.differences(True)
    await difference.restore()
    assert (settings.needs_fallback, settings.is_told) == (relies, not relies)
    assert await settings.differences(True) == []
