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
