"""What is announced again, and in which order."""

import asyncio
from ipaddress import IPv4Address

import pytest

from tulle.host.containers import reannounce
from tulle.host.containers.reannounce import Announcement, Reannouncer


class FakeAnnouncer:
    said: list[str]
    twice: asyncio.Event

    def __init__(self, device: str) -> None:
        assert device == "tulle-vxlan"

    def announce_once(self, address: IPv4Address, mac: str, port: int) -> None:
        self.said.append(f"{address} {port}")

    def close(self) -> None:
        self.said.append("end")
        if self.said.count("end") == 2:
            self.twice.set()


async def test_the_latest_changes_come_first_and_old_ones_not_at_all(monkeypatch: pytest.MonkeyPatch) -> None:
    FakeAnnouncer.said = said = []
    FakeAnnouncer.twice = asyncio.Event()
    monkeypatch.setattr(reannounce, "Announcer", FakeAnnouncer)
    monkeypatch.setattr(reannounce, "PAUSES", (0, 0))
    monkeypatch.setattr(reannounce, "PACE", 0)
    there = [
        Announcement(IPv4Address(f"10.32.0.{since}"), "02::1", 7, float(since)) for since in range(1, 50)
    ]
    again = Reannouncer("tulle-vxlan")
    again.sources.append(lambda: there)
    again.hosts_are_back(48.0)
    again.hosts_are_back(47.0)
    async with asyncio.timeout(20):
        await FakeAnnouncer.twice.wait()
    assert said == ["10.32.0.49 7", "10.32.0.48 7", "10.32.0.47 7", "end"] * 2
    await again.stop()
