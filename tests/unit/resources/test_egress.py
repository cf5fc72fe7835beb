"""Which subnets can have a gateway."""

from ipaddress import ip_network

import pytest

from tulle.errors import UserError
from tulle.resources.egress import INTERNET, contains, parse_check, parse_outside


@pytest.mark.parametrize("text", ["internet", "0.0.0.0/0", "::/0", "0::/0", "0.0.0.0/00"])
def test_the_internet_has_both_ip_versions(text: str) -> None:
    assert parse_outside(text) == INTERNET
    assert contains(INTERNET, ip_network("192.168.8.0/24"))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("h1", "is not a subnet"),
        ("192.168.8.0", "is not a subnet"),
        ("192.168.8.0/255.255.255.0", "is not a subnet"),
        ("2001:db8::%eth0/64", "is not a subnet"),
        ("2001:db8::1/64", "did you mean 2001:db8::/64"),
        ("169.254.169.254/32", "link-local"),
        ("fe80::/64", "link-local"),
        ("::/8", "stand for IPv4"),
        ("::ffff:0:0/112", "stand for IPv4"),
    ],
)
def test_other_subnets_are_refused(text: str, said: str) -> None:
    with pytest.raises(UserError, match=said):
        parse_outside(text)


@pytest.mark.parametrize(
    "text", ["router", "127.0.0.1", "169.254.169.254", "ff02::1", "::", "2001:db8::1%lo"]
)
def test_only_a_machine_outside_can_be_checked(text: str) -> None:
    with pytest.raises(UserError):
        parse_check(text, INTERNET)
