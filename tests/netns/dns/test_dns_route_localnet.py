"""A container that has turned ``route_localnet`` on, as k3s and kind do, keeps it."""

from ipaddress import IPv4Address

import pytest

from lab.namespace import Namespace
from tulle.host.dns import redirect_setup

SETTING = "net.ipv4.conf.all.route_localnet"


@pytest.mark.parametrize("is_redirected", [False, True])
def test_the_setting_outlasts_an_attachment(host: Namespace, is_redirected: bool) -> None:
    def install() -> None:
        redirect_setup.install(IPv4Address("169.254.53.53"), None)

    host.run("sysctl", "-w", f"{SETTING}=1")
    if is_redirected:
        host.inside(install)
        host.run("nft", "delete", "table", "inet", "tulle-dns")
        host.inside(install)
    else:
        host.inside(redirect_setup.refuse)
    host.inside(redirect_setup.remove)
    assert host.run("sysctl", "-n", SETTING).stdout == "1\n"
