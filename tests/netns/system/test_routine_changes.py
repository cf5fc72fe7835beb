"""What Docker does for each container causes no comparison of the whole host. Other changes do."""

from unittest.mock import AsyncMock, Mock

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.bpf.filters import PRIORITY
from tulle.host.reconcile.reconciler import Reconciler

IGNORED, PERIODIC, IMMEDIATE = "ignored", "periodic", "immediate"
VETH = "te0123456789ab"
FILTER = f"tc filter add dev {VETH} ingress prio {{}} bpf bytecode '1,6 0 0 0'"
COMMANDS = {
    "ip link add veth0123456 type veth peer name veth789abcd": PERIODIC,
    "ip link set veth0123456 mtu 1400": IGNORED,
    "ip link del veth0123456": PERIODIC,
    f"ip link add {VETH} type veth peer name ti0123456789ab": PERIODIC,
    f"ip link set {VETH} mtu 1400": PERIODIC,
    f"ip address add fe80::1/64 dev {VETH}": PERIODIC,  # with nodad, the kernel would report it later
    f"ip address add 192.0.2.1/24 dev {VETH}": IMMEDIATE,
    f"echo 1 >/proc/sys/net/ipv4/conf/{VETH}/proxy_arp": IMMEDIATE,
    f"tc qdisc add dev {VETH} clsact": PERIODIC,
    FILTER.format(PRIORITY): PERIODIC,
    FILTER.format(1): IMMEDIATE,
    f"tc qdisc del dev {VETH} clsact": IMMEDIATE,
    "ip link add tulle address 02:00:00:00:00:01 type bridge": IMMEDIATE,
    "ip link set ti0123456789ab master tulle": PERIODIC,
    "nft 'add table ip filter; add chain ip filter DOCKER; add chain ip filter FORWARD'": IMMEDIATE,
    "nft add rule ip filter DOCKER accept": PERIODIC,
    "nft 'add rule ip filter FORWARD drop; add rule ip filter DOCKER accept'": IMMEDIATE,
    "nft flush ruleset": IMMEDIATE,
}


def test_which_changes_cause_a_comparison(host: Namespace, run: Run) -> None:
    async def reaction(command: str) -> str:
        part = Mock(differences=AsyncMock(return_value=[]))
        reconciler = Reconciler([part])
        check = reconciler._check = Mock(run=AsyncMock(), was_requested=False)
        await reconciler._reconcile()
        reconciler.start()
        host.run("sh", "-c", command)
        for notifications in reconciler._notifications:
            notifications._read()
        await reconciler.stop()
        if check.request.called:
            return IMMEDIATE
        await reconciler._reconcile()
        (complete,) = part.differences.await_args.args
        return PERIODIC if complete else IGNORED

    async def scenario() -> None:
        assert {command: await reaction(command) for command in COMMANDS} == COMMANDS

    run(scenario())
