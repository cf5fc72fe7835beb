"""The MTU that ``tulle init`` chooses for a host's default routes."""

import pytest

from tulle.cli.setup import uplink_mtu


@pytest.mark.parametrize(
    ("ipv4", "ipv6", "chosen"),
    [
        (None, None, None),
        (1500, None, "1370"),
        (9000, None, "1370"),
        (None, 1500, "1370"),
        (1500, 1500, "1370"),
        (1450, None, "1340"),
        (1280, None, "1280"),
    ],
)
def test_encrypted_packets_fit_each_uplink(
    monkeypatch: pytest.MonkeyPatch, ipv4: int | None, ipv6: int | None, chosen: str | None
) -> None:
    monkeypatch.setattr(uplink_mtu, "path_mtu", lambda address: ipv6 if ":" in address else ipv4)
    assert uplink_mtu.lower_mtu() == chosen
