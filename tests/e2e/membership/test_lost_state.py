"""A host of an encrypted cluster that loses its state fails closed, and can join again."""

import shlex

import pytest

from lab import Lab, Mode, wait_until
from lab.mode import INIT
from testlib.health import assert_healthy
from tulle.host.state import safeguards


@pytest.mark.gate
@pytest.mark.mode(Mode.UNAUTHENTICATED)  # after it has left
def test_a_host_that_lost_its_state_does_not_start_until_it_has_credentials_or_leaves(lab: Lab) -> None:
    one, two = lab.cluster(2, "--password", "correct horse")
    two.reboot()
    two.forget_state()
    refused = two.refuses("daemon", "run", "--foreground")
    assert "belongs to an encrypted cluster" in refused.stderr
    assert "unauthenticated" not in refused.stderr

    two.tulle(*shlex.split(one.tulle("host", "invite"))[1:])
    wait_until(lambda: " encrypted" in two.view("connections"), what="it has joined again")
    two.tulle("cluster", "leave", "--force")
    two.launch()
    assert not two.report()["Router"]["Encryption"]


def test_a_password_that_was_replaced_does_not_bring_it_back(lab: Lab) -> None:
    """A revoked host knows that password, and could pose as the cluster."""
    (one,) = lab.cluster(1, "--password", "correct horse")
    one.tulle("cluster", "rotate")
    former = (one.state / "password").read_text()
    record = safeguards.path_of(str(one.state), safeguards.ENCRYPTED)
    one.tulle("cluster", "rotate")
    wait_until(lambda: record.read_text().count("replaced-password") == 2, what="both are recorded")
    one.reboot()
    one.forget_state()
    one.state.mkdir()
    (one.state / "password").write_text(former)
    assert "its password has been replaced" in one.refuses("daemon", "run", "--foreground").stderr


def test_a_replacement_with_the_same_name_and_address(lab: Lab) -> None:
    one, two = lab.cluster(2, "--password", "correct horse")
    dead = two.report()["Router"]["Name"]
    wait_until(lambda: two.short in one.view("members"), what="its name is known")
    one.attach(one.container("a"))
    wait_until(lambda: len(one.owners()) == 2, what="both hosts own addresses")
    two.reboot()
    two.forget_state()
    two.launch("--password", "correct horse", one)
    new = two.report()["Router"]["Name"]

    wait_until(lambda: f"{two.short} ({dead})" in one.tulle("host", "ls"), what="IDs tell them apart")
    wait_until(lambda: "Another host has its address" in one.refuses("host", "rm", dead).stderr)
    refused = one.refuses("host", "rm", "--force", two.short).stderr
    assert f"{dead} (unreachable)" in refused
    assert f"{new} (connected)" in refused
    assert one.json("cluster", "rotate")["outdated"] == [f"{two.short} ({dead})"]
    one.tulle("host", "rm", "--force", dead)
    wait_until(lambda: dead not in one.tulle("host", "ls"), what="the lost host is gone")


@pytest.mark.long
def test_a_lost_cluster_is_restored_from_one_backup(lab: Lab) -> None:
    """The steps of "Restore a backup" in docs/operations.md."""
    one, two, new, added = lab.make_hosts(4)
    one.tulle(*INIT)
    two.launch(*shlex.split(one.tulle("host", "invite"))[2:])
    one.tulle("network", "create", "shop")
    one.tulle("port", "add", "8080:80", "web")
    two.attach(two.container("a"))
    wait_until(lambda: len(one.owners()) == 2, what="both hosts own addresses")
    one.tulle("host", "invite", "--reusable")
    new.state.mkdir(mode=0o700)
    one.tulle("backup", new.state / "tulle.db")
    one.tulle("daemon", "stop")
    two.kill()
    lab.partition([one, two], [new, added])

    new.launch()
    assert new.report()["Router"]["Encryption"]
    new.tulle("host", "rm", "--force", two.short)
    (token,) = new.json("token", "ls")["tokens"]
    new.tulle("token", "rm", token["id"])
    new.tulle("cluster", "rotate")
    added.launch(*shlex.split(new.tulle("host", "invite"))[2:])
    wait_until(lambda: "shop" in added.tulle("network", "ls"), what="the network is restored")
    wait_until(lambda: "8080" in added.tulle("port", "ls"), what="the port is restored")
    here, there = new.container("b"), added.container("c")
    new.attach(here)
    address = added.attach(there).ip
    wait_until(lambda: here.pings(address), what="containers reach each other")
    assert_healthy(new, added)
