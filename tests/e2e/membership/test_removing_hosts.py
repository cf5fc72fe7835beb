"""Removing a host gives away no address in use, and a revocation brings no removed host back."""

import sqlite3
from contextlib import closing

import pytest

from lab import Lab, wait_until
from lab.host import tulle_program

pytestmark = pytest.mark.slow

PASSWORD = ("--password", "a long enough password")


def test_a_machine_that_responds_is_kept_and_tokens_are_reported(lab: Lab) -> None:
    one, two = lab.cluster(2, *PASSWORD, "--no-fastdp")
    two.attach(two.container("db"))
    token = two.json("host", "invite", "--reusable")["id"]
    wait_until(lambda: token in one.tulle("token", "ls") and "h2" in one.owners(), 60)
    two.stop()

    def reasons() -> list[str]:
        result = one.json("host", "rm", "--force", "--unreachable-for", "1s")
        return [host["reason"] for host in (*result["hosts"], *result["kept"])]

    wait_until(lambda: reasons() == ["its machine still responds"], 60)
    assert token in str(one.refuses("host", "rm", "h2"))
    assert token in one.tulle("host", "rm", "--force", "h2")

    token = one.json("host", "invite", "--reusable")["id"]
    assert token in one.run(*tulle_program(), "cluster", "leave", "--force", env=one.environment()).stderr


def test_a_host_is_revoked_by_its_address_and_listed_as_revoked(lab: Lab) -> None:
    one, two = lab.cluster(2)
    two.attach(two.container("db"))
    wait_until(lambda: "h2" in one.owners(), 60)
    one.tulle("host", "revoke", str(two.address))
    wait_until(lambda: one.json("host", "ls")["hosts"][1]["state"] == "unreachable", 60)
    assert "revoked" in one.tulle("host", "ls").splitlines()[2].split()


def test_all_commands_find_the_hosts_that_are_listed(lab: Lab) -> None:
    one, two, three, heir = lab.make_hosts(4)
    one.launch(*PASSWORD)
    two.launch(*PASSWORD, one)
    three.launch(*PASSWORD, "--ipalloc-range", "", one)  # a revoked owner of addresses would stay listed
    wait_until(lambda: one.report()["Members"][2:] and len(one.report()["Router"]["Peers"]) == 3, 60)
    three.stop()
    one.tulle("host", "revoke", "h3")
    heir.launch("--invitation", one.json("host", "invite")["invitation"], "--nickname", "h3", one)
    wait_until(lambda: [host["State"] for host in one.report()["Hosts"]] == ["up"] * 3, 60)
    for host in (two, heir):
        host.stop()
    wait_until(lambda: len(one.report()["Router"]["Peers"]) == 1, 60)
    assert [host["name"] for host in one.json("host", "ls")["hosts"]] == ["h1", "h2", "h3"]

    fingerprint = next(host["Key"] for host in one.report()["Hosts"] if host["NickName"] == "h2")
    one.tulle("gateway", "add", "192.168.8.0/24", fingerprint, "h3")
    assert one.json("gateway", "ls")["gateways"][0]["hosts"] == ["h2", "h3"]
    one.tulle("host", "rm", "--force", "h2", "h3")
    assert [host["name"] for host in one.json("host", "ls")["hosts"]] == ["h1"]


def test_restoring_a_backup_as_the_manual_says(lab: Lab) -> None:
    first, lost, restored, new = (lab.host(name) for name in ("first", "lost", "restored", "new"))
    first.launch(*PASSWORD)
    lost.launch(*first.tulle("host", "invite").split()[2:])
    lost.attach(lost.container("web"))
    wait_until(lambda: "lost" in first.owners() and (lost.state / "password").exists(), 60)
    first.tulle("network", "create", "shop")
    restored.state.mkdir(mode=0o700)
    with (
        closing(sqlite3.connect(first.state / "tulle.db")) as source,
        closing(sqlite3.connect(restored.state / "tulle.db")) as copy,
    ):
        source.backup(copy)
    for host in first, lost:
        host.kill()

    restored.launch()
    restored.tulle("host", "rm", "--force", "lost")
    restored.tulle("cluster", "rotate")
    new.launch(*restored.tulle("host", "invite").split()[2:])
    wait_until(lambda: (new.state / "password").exists() and "shop" in new.tulle("network", "ls"), 60)
    restored.kill()
    new.tulle("host", "rm", "--force", "restored")
    result = new.json("host", "revoke", "restored")
    assert (result.get("restored"), result["kept_out"]) == (None, ["lost"])

    lost.launch(new)
    wait_until(lambda: "another password" in lost.view("connections"), 60, "the lost host is refused")
    assert (lost.state / "password").read_text() != (new.state / "password").read_text()
