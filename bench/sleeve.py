"""Encrypted traffic without kernel WireGuard: the sleeve against wireguard-go, on the same two hosts.

tulle is measured from container to container, and wireguard-go from host to host, which is a shorter path.
The wire has 1,500-byte packets and no rate limit, so the CPUs are the limit.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from bench import paths
from bench.effort import effort
from bench.load import Comparison, Ends, Load, compile_load
from bench.rivals import use_newest_wireguard_go, version_of
from bench.wire import segment_packets
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.namespace import run as command
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(7, 2), 700


def rivals() -> dict[str, str]:
    return {"wireguard-go": version_of("wireguard-go", "--version")}


def run() -> Comparison:
    with sleeve_and_wireguard_go() as (lab, compared):
        segment_packets(lab)
        load = Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, compared, real_time=False)
        return load.against_each_rival()["rival"]


@contextmanager
def sleeve_and_wireguard_go() -> Iterator[tuple[Lab, dict[str, Ends]]]:
    """Both paths go from the lab's first host to its second."""
    use_newest_wireguard_go()
    with Lab(mode=Mode.README) as lab:
        first, second = hosts = lab.make_hosts(2)
        for host in hosts:
            paths.block_kernel_transports(host)
        first.launch()
        second.launch(first)
        lab.wait_connected(hosts)
        yield lab, {"tulle": paths.through_tulle(first, second, "direct"), "rival": _wireguard_go(hosts)}
        assert " sleeve " in first.view("connections"), "another transport was measured"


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
