"""Tables of other programs, which may be written by any version of nft and owned by their process."""

import struct

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.containers.bridge import DEFAULT_RESOLVER
from tulle.host.firewall.nfnetlink import NEWCHAIN, NEWSET, NEWTABLE, SET_ID, Message, NftSocket
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.reconcile.reconciler import Reconciler

CONFIG = FirewallConfig("tulle", resolver=DEFAULT_RESOLVER)
INET = 1
FAIL2BAN = bytes.fromhex("0e0001006632622d7461626c65000000")
NEW_SET = bytes.fromhex(
    "0e0001006632622d7461626c6500000012000200616464722d7365742d73736864000000080004000000000708000500"
    "0000000414000d000004020000000308000404000000010004000900"
)
"""A set for IPv4 addresses as nft 1.1.7 makes it. libnftables 1.0.6 ends its process when it reads that."""
OWNED = 2
"""Flag of a table that only the socket that made it may change."""


def test_a_set_of_a_newer_nft_does_no_harm(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        with NftSocket() as kernel:
            number = attribute(SET_ID, struct.pack(">I", 1))
            kernel.change([Message(NEWTABLE, INET, FAIL2BAN), Message(NEWSET, INET, NEW_SET + number)])
        firewall = Firewall(CONFIG)
        await firewall.start()
        await firewall.set_peers(["192.168.7.2"])
        await firewall.set_peers([])
        assert not await Reconciler([firewall]).check()
        await firewall.remove()

    run(scenario())


def test_chains_that_nobody_else_may_change_are_reported(host: Namespace, run: Run) -> None:
    """As firewalld makes them: with a table of its own, whose last word is to reject."""
    table = attribute(1, b"firewalld\0")
    hooks = {"filter_INPUT": 1, "filter_FORWARD": 2}

    def chain(name: str, hook: int) -> Message:
        place = attribute(1, struct.pack(">I", hook)) + attribute(2, struct.pack(">i", 10))
        body = table + attribute(3, name.encode() + b"\0") + attribute(4 | 0x8000, place)
        return Message(NEWCHAIN, INET, body + attribute(5, bytes(4)) + attribute(7, b"filter\0"))

    async def scenario() -> list[str]:
        with NftSocket() as other:
            owned = Message(NEWTABLE, INET, table + attribute(2, struct.pack(">I", OWNED)))
            other.change([owned, *(chain(name, hook) for name, hook in hooks.items())])
            firewall = Firewall(CONFIG)
            await firewall.start()
            reconciler = Reconciler([firewall])
            assert not await reconciler.check()
            said = reconciler.problems()
            await firewall.remove()
        return said

    said = run(scenario())
    assert len(said) == 2
    for name in hooks:
        assert any(name in one and "firewall-cmd --permanent --add-port=6783/tcp" in one for one in said)
