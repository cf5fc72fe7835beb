"""Encrypted traffic without kernel WireGuard: the sleeve against wireguard-go, on the same two hosts.

tulle is measured from container to container, and wireguard-go from host to host, which is a shorter path.
"""

from collections.abc import Sequence
from functools import partial

from bench import paths
from bench.effort import effort
from bench.load import Ends, Load, Ratios, compile_load
from bench.rivals import use_newest_wireguard_go, version_of
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.namespace import run as command
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(7, 2), 700
_BLOCK_KERNEL_TRANSPORTS = (
    "table inet bench { chain in { type filter hook input priority -300; udp dport 6784 drop; }; }"
)


def rivals() -> dict[str, str]:
    return {"wireguard-go": version_of("wireguard-go", "--version")}


def run() -> Ratios:
    use_newest_wireguard_go()
    with Lab(mode=Mode.BARE) as lab:
        first, second = hosts = lab.make_hosts(2)
        for host in hosts:
            host.nft(_BLOCK_KERNEL_TRANSPORTS)
        first.launch(*paths.PASSWORD)
        second.launch(*paths.PASSWORD, first)
        lab.wait_connected(hosts)
        compared = {"tulle": paths.through_tulle(first, second, "direct"), "rival": _wireguard_go(hosts)}
        load = Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, compared, real_time=False)
        ratios = load.against_each_rival()["rival"]
        assert " sleeve " in first.view("connections"), "another transport was measured"
        return ratios


def _wireguard_go(hosts: Sequence[Host]) -> Ends:
    keys = {host: command(["wg", "genkey"]).stdout for host in hosts}
    for host, other in (hosts, hosts[::-1]):
        device = f"bench-wg{host.number}"  # all namespaces share the directory of the control sockets
        (host.directory / "wg.key").write_text(keys[host])
        public = command(["wg", "pubkey"], text=keys[other]).stdout.strip()
        host.start("wireguard-go", "--foreground", device)
        configure = (
            f"wg set {device} private-key {host.directory}/wg.key listen-port 51820 peer {public}"
            f" allowed-ips 10.97.1.0/24 endpoint {other.address}:51820"
        )
        wait_until(partial(host.run, *configure.split()), 10, "wireguard-go has started")
        host.ip(f"address add 10.97.1.{host.number}/24 dev {device}", f"link set {device} up mtu 1420")
    return Ends(hosts[0], hosts[1], f"10.97.1.{hosts[1].number}")
