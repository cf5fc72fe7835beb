from ipaddress import IPv4Interface

import pytest

from tulle.host.firewall.ruleset import Exposed, FirewallConfig
from tulle.host.firewall.table import Firewall, _plain


@pytest.mark.parametrize(
    ("address", "plain"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("FD00:0::1", "fd00::1"),
        ("fe80::1%eth0", "fe80::1"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
    ],
)
def test_addresses_are_written_as_nft_writes_them(address: str, plain: str) -> None:
    assert _plain(address) == plain


def test_an_invalid_address_is_refused() -> None:
    with pytest.raises(ValueError):
        _plain("peer.example")


async def test_the_table_is_loaded_only_if_its_rules_change(monkeypatch: pytest.MonkeyPatch) -> None:
    loads = []

    async def load(_: Firewall) -> None:
        loads.append(1)

    monkeypatch.setattr(Firewall, "_load", load)
    firewall = Firewall(FirewallConfig("tulle"))
    exposed = [Exposed(IPv4Interface(f"10.32.0.{number}/12")) for number in range(1, 100)]
    for count in range(1, len(exposed)):
        await firewall.set_exposed(exposed[:count])
    assert len(loads) == 1
    await firewall.set_exposed([*exposed, Exposed(IPv4Interface("10.9.0.1/24"))])
    await firewall.set_exposed([])
    assert len(loads) == 3
