"""Our messages have the same bytes as those of pyroute2, and answers the same meaning."""

import socket
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from typing import Any

import pytest
from pyroute2.netlink.rtnl.fibmsg import fibmsg
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.ndmsg import ndmsg
from pyroute2.netlink.rtnl.nsidmsg import nsidmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg
from pyroute2.netlink.rtnl.tcmsg import tcmsg

from tulle.host.containers.bridge import OPEN_PORT, TRANSPORT_PORT
from tulle.host.dns import redirect_routes
from tulle.host.firewall import marks
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.encoding import Decoded, Response
from tulle.host.netlink.keywords import BridgeOption, LinkKeywords, PortOption
from tulle.host.netlink.netlink_socket import encode
from tulle.host.netlink.requests import Request
from tulle.host.vxlan import device

MESSAGES = {16: ifinfmsg, 20: ifaddrmsg, 24: rtmsg, 28: ndmsg, 32: fibmsg, 36: tcmsg, 88: nsidmsg}
PEER = LinkKeywords(name="tulle0", mac="76:6f:01:02:03:04", namespace_fd=7)
BRIDGE = dict.fromkeys(BridgeOption, 7)
REQUESTS = [
    netlink.create_veth(PEER, name="tl1", mtu=1376),
    netlink.set_named_link("tl1", alias="a name", master=3, up=True),
    netlink.set_link(9, mtu=1300, gso_max_size=65536, up=False),
    netlink.delete_link(9),
    netlink.delete_named_link("tl1"),
    netlink.get_link("tl1", 5),
    netlink.bridge_options(9, BRIDGE),
    netlink.port_options(9, OPEN_PORT | TRANSPORT_PORT | {PortOption.ISOLATED: 0}),
    netlink.early_filter_hooks(9),
    netlink.add_address(9, IPv4Interface("10.32.0.1/12"), label="tulle:1"),
    netlink.add_address(9, IPv6Interface("fd00::1/64")),
    *netlink.add_second_choice(9, IPv6Interface("fd00::1/64")),
    netlink.delete_address(9, IPv4Interface("10.32.0.1/12")),
    netlink.on_link_route(9, IPv4Network("224.0.0.0/4"), yielding=True),
    netlink.on_link_route(9, IPv4Network("0.0.0.0/0"), table=6783),
    netlink.on_link_route(9, IPv6Network("fd00::/64")),
    netlink.default_gateway(9, IPv4Address("169.254.53.53")),
    netlink.default_gateway(9, IPv6Address("fd00::53"), IPv6Address("fd00::1")),
    netlink.permanent_neighbour(9, IPv4Address("169.254.53.53"), "76:6f:01:02:03:04"),
    netlink.correct_neighbour(9, IPv4Address("10.32.0.1"), "76:6f:01:02:03:04"),
    netlink.find_bridge_entry(9, "76:6f:01:02:03:04"),
    netlink.own_namespace(),
    device._new_device("tulle-vxlan", 6784),
    redirect_routes._loopback_route(netlink.NEWROUTE, 9),
    *redirect_routes._routing_rules(netlink.NEWRULE, socket.AF_INET),
    *redirect_routes._routing_rules(netlink.DELRULE, socket.AF_INET6),
    *(rule.addition(100, 200, socket.AF_INET) for rule in marks.rules("tulle", 6784)),
]


def message_of(asked: Request) -> Any:
    """The message of pyroute2."""
    message = MESSAGES[asked.kind & ~3]()
    message.update(asked.fields)
    message["attrs"] = list(asked.attributes)
    message["header"] |= {"type": asked.kind, "flags": asked.flags | 1, "sequence_number": 5}
    message.encode()
    return message


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda one: f"{one.kind}")
def test_the_bytes_are_those_of_pyroute2(request_: Request) -> None:
    ours = encode(request_.kind, request_.flags, 5, request_.body)
    assert ours == bytes(message_of(request_).data)


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda one: f"{one.kind}")
def test_messages_survive_the_round_trip(request_: Request) -> None:
    answer = Response(request_.kind, request_.body)
    assert {name: answer[name] for name in request_.fields} == request_.fields
    check(answer, request_.attributes)


def check(found: Decoded, attributes: netlink.Attributes) -> None:
    for name, value in attributes:
        if isinstance(value, dict) and "attrs" in value:
            check(found.get_attr(name), value["attrs"])
        elif name != "IFA_CACHEINFO":  # is never read
            assert found.get_attr(name) == value, name


def test_a_route_can_have_several_links() -> None:
    hops = b"".join(bytes.fromhex("08000000") + link.to_bytes(4, "little") for link in (3, 9))
    route = bytes(12) + (4 + len(hops)).to_bytes(2, "little") + (9).to_bytes(2, "little") + hops
    assert Response(netlink.NEWROUTE, route).get_attr("RTA_MULTIPATH") == [3, 9]
    assert Response(netlink.NEWROUTE, bytes(12)).get_attr("RTA_MULTIPATH") is None
