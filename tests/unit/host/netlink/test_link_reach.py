"""Which interfaces can reach other hosts."""

import pytest

from tulle.host.netlink.link_reach import Reach, reach_of_links
from tulle.host.netlink.values import Link

TULLE = 1
LINKS = {
    link.index: link
    for link in (
        Link(TULLE, "tulle", "", 0, 0, None, "bridge"),
        Link(2, "eth0", "", 0, 0, None),
        Link(3, "wlan0", "", 0, 0, None),
        Link(4, "docker0", "", 0, 0, None, "bridge"),
        Link(5, "veth1", "", 4, 6, 0, "veth"),
        Link(6, "vmbr0", "", 0, 0, None, "bridge"),
        Link(7, "eth1", "", 6, 0, None),
        Link(8, "tap0", "", 6, 0, None, "tun"),
        Link(9, "virbr0", "", 0, 0, None, "bridge"),
        Link(10, "vnet0", "", 9, 0, None, "tun"),
        Link(11, "tailscale0", "", 0, 0, None, "tun"),
        Link(12, "wg0", "", 0, 0, None, "wireguard"),
        Link(13, "eth0.5", "", 0, 2, None, "vlan"),
        Link(14, "overlay.5", "", 0, 15, None, "vlan"),
        Link(15, "overlay", "", 0, 0, None, "vxlan"),
        Link(16, "on-tulle", "", 0, TULLE, None, "macvlan"),
        Link(17, "br-overlay", "", 0, 0, None, "bridge"),
        Link(18, "gre1", "", 17, 0, None, "gretap"),
        Link(19, "uplink", "", 0, 2, 0, "macvlan"),
        Link(20, "bond0", "", 0, 0, None, "bond"),
        Link(21, "eth2", "", 20, 0, None),
        Link(22, "ppp0", "", 0, 0, None, "ppp"),
        Link(23, "lo", "", 0, 0, None),
    )
}


@pytest.mark.parametrize(
    ("reach", "names"),
    [
        (Reach.NETWORK, "eth0 wlan0 vmbr0 eth0.5 uplink bond0 ppp0"),
        (Reach.INSIDE, "docker0 virbr0 lo"),
        (Reach.TUNNEL, "tulle tailscale0 wg0 overlay overlay.5 on-tulle br-overlay"),
    ],
)
def test_what_is_behind_an_interface(reach: Reach, names: str) -> None:
    found = reach_of_links(LINKS, [TULLE])
    assert {name: found[index] for index, link in LINKS.items() if (name := link.name) in names.split()} == (
        dict.fromkeys(names.split(), reach)
    )


def test_interfaces_that_name_each_other_end_the_search() -> None:
    links = {1: Link(1, "a", "", 0, 2, None, "macvlan"), 2: Link(2, "b", "", 0, 1, None, "macvlan")}
    assert set(reach_of_links(links, [])) == {1, 2}
