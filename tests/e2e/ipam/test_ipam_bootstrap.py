"""When the hosts vote on the first IPAM ring, and with which quorum."""

import shlex

import pytest

from lab import Lab, Mode, wait_until
from lab.address_space import wait_for_address_space
from lab.mode import PASSWORD


def test_hosts_with_a_password_allocate_on_both_sides_of_their_first_partition(lab: Lab) -> None:
    first, second = hosts = lab.cluster(2, "--password", PASSWORD)
    wait_for_address_space(hosts)
    lab.partition([first], [second])
    assert len({host.attach(host.container("a")) for host in hosts}) == 2


@pytest.mark.mode(Mode.BARE)
def test_new_hosts_get_the_quorum_until_the_vote(lab: Lab) -> None:
    first, second, third = lab.make_hosts(3)
    first.launch("--password", "correct horse", "--ipalloc-init", "consensus=4")
    join = shlex.split(first.tulle("host", "invite", "--reusable"))[1:]
    second.tulle(*join)
    assert wait_until(lambda: second.report()["IPAM"]["Paxos"], 40)["Quorum"] == 3
    third.tulle(*join)
    wait_until(first.owners, 60, "the majority has voted")
    assert not first.json("host", "invite")["options"]


@pytest.mark.parametrize("has_container", [False, True])
def test_groups_merge_if_one_has_no_container(lab: Lab, has_container: bool) -> None:
    hosts = lab.make_hosts(4)
    for first, second in hosts[:2], hosts[2:]:
        first.launch()
        second.launch(first)
        wait_for_address_space([first, second])
    early = [hosts[3].attach(hosts[3].container("early"))] if has_container else []
    hosts[2].tulle("host", "connect", hosts[0].address)
    lab.wait_connected(hosts)
    containers = {host: host.container("a") for host in hosts}
    addresses = [*early, *(host.attach(container) for host, container in containers.items())]
    assert len(set(addresses)) == len(addresses)
    wait_until(lambda: all(containers[hosts[1]].pings(address.ip) for address in addresses))
    for host in hosts:
        wait_until(lambda host=host: host.try_tulle("status", "--check").returncode == 0)


def test_hosts_without_containers_accept_another_range(lab: Lab) -> None:
    first, second = hosts = lab.cluster(2)
    wait_for_address_space(hosts)
    for host, peers in (first, []), (second, [first]):
        host.stop()
        host.launch("--ipalloc-range", "10.64.0.0/16", *peers)
    lab.wait_connected(hosts)
    addresses = {host.attach(host.container("a")) for host in hosts}
    assert [str(address.network) for address in addresses] == 2 * ["10.64.0.0/16"]
