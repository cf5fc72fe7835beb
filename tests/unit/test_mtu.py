"""Which packets of containers fit an underlay, inside VXLAN and WireGuard."""

import pytest

from tulle.mtu import DEFAULT_MTU, fitting_mtu, largest_unfragmented


@pytest.mark.parametrize(
    ("path_mtu", "ipv6", "fitting", "largest"),
    [
        (1500, False, 1390, 1376),
        (1486, False, 1376, 1376),
        (1450, False, 1340, 1326),
        (1500, True, 1370, 1358),
    ],
)
def test_padding_matters_only_while_the_mtu_is_too_large(
    path_mtu: int, ipv6: bool, fitting: int, largest: int
) -> None:
    """Over IPv6, 1358 and the headers are 1488 bytes; one more, and WireGuard pads to 1504."""
    assert fitting_mtu(path_mtu, ipv6=ipv6) == fitting
    assert largest_unfragmented(DEFAULT_MTU, path_mtu, ipv6=ipv6) == largest
    assert largest_unfragmented(fitting, path_mtu, ipv6=ipv6) == fitting
