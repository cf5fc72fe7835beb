"""The upgrade from the previous release, and the downgrade, host by host and under traffic."""

import re

import pytest

from e2e.large_cluster import FLAGS, SIZE, Cluster, is_direct
from e2e.releases import PASSWORD, released_host
from lab import Host, Lab, wait_until
from lab.container import PingStream

pytestmark = pytest.mark.wireguard


@pytest.mark.parametrize("size", [2, pytest.param(SIZE, marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
def test_an_upgrade_and_a_downgrade_lose_no_packet_and_no_name(lab: Lab, size: int) -> None:
    hosts = [released_host(lab) for _ in range(size)]
    cluster = Cluster(lab, hosts, {host: host.container("web") for host in hosts}, {})
    for host in hosts:
        host.launch(*FLAGS, *([] if host is hosts[0] else hosts[:1]))
        cluster.addresses[host] = host.attach(cluster.containers[host], "--hostname", "web").ip
    pairs = list(zip(hosts[: size // 2], hosts[size // 2 :], strict=True))
    assert all(cluster.containers[client].pings(cluster.addresses[server]) for client, server in pairs)

    def wait_for_kernel_paths() -> None:
        wait_until(lambda: all(is_direct(*pair) for pair in pairs), 60, "kernel paths", interval=0.5)

    wait_for_kernel_paths()
    streams = {client.short: cluster.stream(client, server) for client, server in pairs}
    replicas = sorted(cluster.addresses.values())
    for upgraded in (True, False):
        for host in hosts:
            host.stop()
            host.upgraded = upgraded
            host.relaunch()
            wait_for_kernel_paths()
            wait_until(lambda host=host: len(host.report()["Router"]["UnicastRoutes"]) == size, 60)
            wait_until(lambda host=host: cluster.containers[host].resolve("web") == replicas, 60)
    counts = {client: stream.stop() for client, stream in streams.items()}
    assert {client: sent - replies for client, (sent, replies) in counts.items() if replies != sent} == {}


def test_the_hosts_own_connections_lose_no_packet(lab: Lab) -> None:
    """The releases have the rules for them in different nftables tables."""
    host = released_host(lab)
    host.launch(*FLAGS)
    address = host.attach(host.container("web"), "--hostname", "web").ip
    wait_until(lambda: host.run("ping", "-c1", "-W1", str(address), check=False).returncode == 0)

    def ruleset() -> list[str]:
        listed = host.run("nft", "--stateless", "list", "ruleset").stdout.splitlines()
        return sorted(line for line in listed if line.strip().startswith(("table", "chain", "set")))

    before = ruleset()
    stream = PingStream(host, address, lab.directory / "pings")
    for upgraded, end in ((True, host.stop), (True, host.kill), (True, host.stop), (False, host.stop)):
        end()
        host.upgraded = upgraded
        host.relaunch()
        assert host.run("dig", "+tries=1", "+short", "@127.0.53.53", "web.tulle.internal").stdout.strip()
    sent, replies = stream.stop()
    assert replies == sent
    wait_until(lambda: ruleset() == before, what="no table or chain of the new release is left")


def test_exposed_addresses_survive_the_documented_downgrade(lab: Lab) -> None:
    host = released_host(lab)
    host.upgraded = True
    host.launch()
    host.tulle("daemon", "expose", "10.2.0.1/24")
    for flags in ((), ("--forward",)):
        host.tulle("daemon", "expose", "--without-masquerade", *flags, "10.3.0.1/24")
    host.upgraded = False
    for end in (host.kill, host.reboot):
        end()
        host.relaunch()
        (exposed,) = host.report()["Containers"]
        assert exposed["Addresses"] == ["10.2.0.1/24", "10.3.0.1/24"]
        assert exposed["WithoutMasquerade"] == ["10.3.0.1/24"]
        wait_until(lambda: host.tulle("status", "--check"), what="no problems")


def test_members_stay_while_hosts_are_upgraded_one_by_one(lab: Lab) -> None:
    one, two, revoked = old = [released_host(lab) for _ in range(3)]
    one.launch("--password", PASSWORD)
    for host in (two, revoked):
        host.launch("--password", PASSWORD, one)
    lab.wait_connected(old)
    one.tulle("cluster", "rotate")
    wait_until(lambda: (two.state / "password").exists(), what="the new password on all hosts")
    one.stop()
    one.upgraded = True
    one.relaunch()
    lab.wait_connected(old)
    late = lab.host()
    late.launch("--password-file", one.state / "password", two)  # the previous release admits it
    lab.wait_connected([*old, late])
    one.tulle("host", "revoke", revoked.short)
    hosts = [one, two, late]
    lab.wait_connected(hosts)
    wait_until(lambda: all(members(host) == {"h1", "h2", "h4"} for host in hosts))
    revoked.kill()
    two.stop()
    two.upgraded = True
    two.relaunch()
    lab.wait_connected(hosts)
    wait_until(lambda: all(members(host) == {"h1", "h2", "h4"} for host in hosts))
    files = [host.state / "password" for host in hosts]
    wait_until(lambda: len({file.read_text() for file in files}) == 1, what="the same password everywhere")


def members(host: Host) -> set[str]:
    """The members as this host sees them."""
    return {row["NickName"] for row in host.report()["Members"] if row["State"] in ("member", "outdated")}


def test_restarts_lose_nothing_after_a_join_token_or_a_rotation(lab: Lab) -> None:
    """In both cases, the next daemon starts with another password than its predecessor did."""
    trusted = "--trusted-subnets", "10.99.0.0/16"
    hosts = first, joined = lab.host(), released_host(lab)
    first.launch("--password", PASSWORD, *trusted)
    joined.begin_launch(*trusted, first, token=first.invite())
    joined.wait_ready()
    here, there = joined.container("here"), first.container("there")
    joined.attach(here)
    address = first.attach(there).ip
    password = joined.state / "password"

    def in_kernel() -> bool:
        return all(re.search("established +unencrypted +fastdp", host.view("connections")) for host in hosts)

    def restart() -> None:
        """The daemons cannot connect at first, so only the previous tunnels can carry the pings."""
        joined.stop()
        first.nft("table inet mesh { chain in { type filter hook input priority 0; tcp dport > 0 drop; }; }")
        joined.launch(*trusted, first)
        assert here.pings(address)
        first.nft("delete table inet mesh")
        wait_until(in_kernel, 60, "the hosts are connected again")

    wait_until(lambda: password.exists() and in_kernel() and here.pings(address), what="a kernel tunnel")
    stream = here.ping_stream(address, lab.directory / "ping.log")
    joined.upgraded = True
    restart()
    first.tulle("cluster", "rotate")
    wait_until(lambda: PASSWORD not in password.read_text(), what="the new password")
    restart()
    sent, answered = stream.stop()
    assert answered == sent
