"""The command that ``tulle host invite`` prints has what all hosts of the cluster need."""

from tulle.config.options import parse_options
from tulle.features.membership.invitations import shared_options


def test_a_new_host_gets_the_options_that_all_hosts_share() -> None:
    assert shared_options(parse_options({"nickname": "h1", "no_dns": True, "password": "p"})) == []
    given = {
        "port": "7000",
        "mtu": "8900",
        "ipalloc_range": "10.200.0.0/16",
        "dns_domain": "example.com",
        "trusted_subnets": "10.0.0.0/8,192.0.2.0/24",
    }
    words = shared_options(parse_options(given))
    flags = [word.removeprefix("--").replace("-", "_") for word in words[::2]]
    assert parse_options(dict(zip(flags, words[1::2], strict=True))) == parse_options(given)
    assert shared_options(parse_options({"ipalloc_range": ""})) == ["--ipalloc-range", ""]
