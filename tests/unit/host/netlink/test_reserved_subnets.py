"""Which addresses get a route, so that Docker leaves a subnet alone."""

import cProfile
import pstats
from ipaddress import IPv4Address, IPv4Network

from tulle.host.netlink.reserved_subnets import markers


def test_docker_is_kept_from_what_others_use_and_no_host_is_cut_off() -> None:
    taken = map(IPv4Network, ("172.18.0.0/16", "172.20.4.0/24", "10.99.0.7/32", "10.99.0.0/24", "0.0.0.0/0"))
    assert markers(taken, []) == {IPv4Address("172.18.255.255"), IPv4Address("172.20.255.255")}


def test_a_subnet_with_a_local_route_needs_no_marker() -> None:
    taken, own = [IPv4Network("192.168.0.0/16")], [IPv4Network("192.168.1.0/24")]
    assert IPv4Address("192.168.15.255") not in markers(taken, own)
    assert IPv4Address("192.168.31.255") in markers(taken, own)


def test_a_network_is_not_compared_with_each_of_dockers_subnets() -> None:
    """This runs whenever a network is created. Calls are counted, because times depend on the machine."""
    taken = list(IPv4Network("10.200.0.0/20").subnets(new_prefix=28))
    markers(taken, [])  # the subnets cache their last address
    with cProfile.Profile() as profile:
        markers(taken, [])
    assert sum(calls for calls, *_ in pstats.Stats(profile).stats.values()) < 10 * len(taken)
