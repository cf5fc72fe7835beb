"""State directory failures: nothing is allocated twice, nothing stops, and the error says why."""

import os
import re
import resource
import socket
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from lab import Host, Lab, Mode, run, wait_until
from lab.host import tulle_program
from testlib.problem_codes import provoked
from tulle.host.state.store import Record, Store
from tulle.problems import Code


def database(host: Host) -> Path:
    (found,) = [path for path in host.state.iterdir() if path.suffix == ".db"]
    return found


def fill(host: Host) -> Path:
    """Use up the last byte of the state directory's file system."""
    filler = host.state / "filler"
    run(["dd", "if=/dev/zero", f"of={filler}", "bs=4k"], check=False)
    return filler


def test_a_full_disk(lab: Lab) -> None:
    one = lab.host()
    lab.small_state(one, 2048)
    one.launch()
    kept = one.container("kept")
    address = one.attach(kept).ip
    one.tulle("gateway", "add", "192.168.8.0/24", one.short)
    one.tulle("network", "create", "shop")
    filler = fill(one)
    wait_until(
        lambda: "the disk is full" in provoked(Code.STATE_UNWRITABLE, one.report()),
        what="it is reported before a write fails",
    )
    late = one.container("late")
    failed = one.refuses("container", "attach", late.reference)
    assert "written" in failed.stderr or "full" in failed.stderr, failed
    assert late.addresses() == []
    for command in (
        ("port", "add", "5432", "kept"),
        ("gateway", "rm", "192.168.8.0/24"),
        ("network", "rm", "shop"),
        ("policy", "add", kept.reference, "web"),
        ("dns", "rm", kept.reference),
        ("container", "detach", kept.reference),
    ):
        assert "nothing was changed" in one.refuses(*command).stderr, command
    assert one.json("port", "ls")["ports"] == []
    assert len(one.json("gateway", "ls")["gateways"]) == 1
    assert "shop" in one.tulle("network", "ls")
    assert [interface.ip for interface in kept.addresses()] == [address]
    assert one.knows(kept.name) == {address}
    filler.unlink()
    assert wait_until(lambda: one.attach(late), what="it works again").ip != address


@pytest.mark.mode(Mode.UNAUTHENTICATED)
def test_the_first_start_after_an_encryption_needs_no_free_space(lab: Lab) -> None:
    """It finds that the period for unencrypted tunnels has ended, possibly months ago."""
    host = lab.host()
    lab.small_state(host, 2048)
    host.launch()
    address = host.attach(host.container("web"), "--hostname", "web")
    host.stop()
    with closing(Store(database(host))) as store:
        store.commit([Record("daemon", "open-tunnels", b"1.0")])
    fill(host)
    host.relaunch()
    assert host.knows("web") == {address.ip}
    wait_until(lambda: "the disk is full" in host.view("status"))


def test_a_state_directory_that_is_deleted_is_written_again(lab: Lab) -> None:
    one = lab.host()
    one.launch()
    box = one.container("box")
    address = one.attach(box, "--hostname", "kept")
    name = one.report()["Router"]["Name"]
    one.forget_state()
    wait_until(lambda: (one.state / "tulle.db").exists(), what="the state is there again")
    one.kill()
    one.relaunch()
    assert one.report()["Router"]["Name"] == name
    assert one.knows("kept") == {address.ip}
    assert one.attach(one.container("late")).ip != address.ip


def test_few_files_and_many_idle_clients(lab: Lab) -> None:
    """Idle clients do not keep commands out; and who cannot open a file does not think containers gone."""
    one = lab.host()
    one.launch("--metrics-addr", "127.0.0.1:6799")
    assert one.process is not None
    daemon, kept = one.process.pid, one.container("kept")
    limits = resource.prlimit(daemon, resource.RLIMIT_NOFILE)
    resource.prlimit(daemon, resource.RLIMIT_NOFILE, (256, limits[1]))
    with ExitStack() as clients:
        for _ in range(400):
            client = clients.enter_context(one.socket(kind=socket.SOCK_STREAM))
            client.connect(("127.0.0.1", 6799))
        address = one.attach(kept)
        lowest = max(map(int, os.listdir(f"/proc/{daemon}/fd")))
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, (lowest, limits[1]))
        late = one.container("late")
        one.start_tulle("container", "attach", late.reference).wait(60)
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, limits)
    assert kept.addresses() == [address]
    assert one.attach(late) != address


def test_with_a_full_disk_no_share_changes_hands(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    lab.small_state(one, 4096)
    one.launch("--ipalloc-init", "consensus=2")
    two.launch("--ipalloc-init", "consensus=2", one)
    box = one.container("box")
    address = one.attach(box)
    two.attach(two.container("box"))
    two.kill()
    wait_until(lambda: "unreachable" in one.view("ipam"), 90, "the loss is noticed")
    filler = fill(one)
    assert "nothing was changed" in one.refuses("host", "rm", "--force", two.short).stderr
    assert two.short in one.view("ipam")
    two.relaunch()
    lab.wait_connected([one, two])
    assert "nothing was changed" in one.refuses("cluster", "leave").stderr
    assert box.addresses() == [address]
    filler.unlink()
    one.tulle("cluster", "leave")
    wait_until(lambda: one.short not in two.view("ipam"), what="the other one has it all")


@pytest.mark.parametrize("daemon_runs", [True, False], ids=["with a daemon", "without a daemon"])
@pytest.mark.mode(Mode.BARE)
def test_leaving_lists_the_containers_even_if_the_list_cannot_be_saved(lab: Lab, daemon_runs: bool) -> None:
    (host,) = lab.cluster(1)
    box = host.container("box")
    host.attach(box)
    (host.state / "cut-off.json").mkdir()
    if not daemon_runs:
        host.stop()
    printed = host.run(*tulle_program(), "cluster", "leave", "--force", env=host.environment()).stderr
    assert re.search(r"cannot write \S+/cut-off.json: Is a directory", printed)
    assert printed.count(f"tulle container attach {box.reference}") == 1


def test_a_host_that_has_handed_over_its_addresses_reports_it(lab: Lab) -> None:
    one, _ = lab.cluster(2, "--ipalloc-init", "consensus=2")
    one.tulle("daemon", "wait")
    assert one.http("DELETE", "/peer")[0] < 300
    assert "allocates no addresses; `tulle cluster leave` finishes that" in provoked(
        Code.HOST_LEAVING, one.report()
    )
    one.stop()
    one.relaunch()
    assert "allocates no addresses" not in one.view("status")
    one.attach(one.container("box"))


def test_a_read_only_disk(lab: Lab) -> None:
    one = lab.host()
    lab.small_state(one, 2048)
    one.launch()
    one.attach(one.container("kept"))
    one.kill()
    run(["mount", "-o", "remount,ro", one.state])
    failed = one.refuses("daemon", "run")
    assert str(one.state) in failed.stderr
    run(["mount", "-o", "remount,rw", one.state])
    one.relaunch()


@pytest.mark.parametrize(
    ("damaged", "said"), [(b"this is no database\n" * 1000, "tulle.db.corrupt-1"), (b"", "tulle.db is empty")]
)
def test_the_host_keeps_its_peer_id_without_its_database(lab: Lab, damaged: bytes, said: str) -> None:
    one = lab.host()
    one.launch()
    box = one.container("kept")
    address = one.attach(box).ip
    name = one.report()["Router"]["Name"]
    one.kill()
    for path in one.state.iterdir():
        if path.name.endswith(("-wal", "-shm")):
            path.unlink()
    database(one).write_bytes(damaged)
    one.relaunch()
    assert one.report()["Router"]["Name"] == name
    assert str(address) in one.tulle("dns", "lookup", box.name)
    assert said in one.view("status")
    wait_until(lambda: str(address) in one.view("ps"), what="the running container was found")
    assert one.attach(one.container("new")).ip != address


def test_the_daemon_starts_although_every_record_is_damaged(lab: Lab) -> None:
    host = lab.host()
    host.launch()
    server, client = host.container("server"), host.container("client")
    address = host.attach(server).ip
    host.tulle("policy", "add", server.reference, host.attach(client).ip)
    host.tulle("port", "add", "8080", "server")
    name = host.report()["Router"]["Name"]
    wait_until(lambda: client.pings(address), what="the client is allowed")
    host.stop()
    with closing(sqlite3.connect(database(host))) as state, state:
        state.execute("UPDATE records SET value = 'garbage'")
    host.relaunch()
    assert host.report()["Router"]["Name"] == name
    assert "is damaged" in provoked(Code.STATE_DAMAGED, host.report())
    assert str(address) in host.view("ps")
    wait_until(lambda: not client.pings(address, wait=1), what="the policy fails closed")


def test_a_host_with_addresses_keeps_its_name_range_and_bridge(lab: Lab) -> None:
    one, _ = lab.cluster(2)
    box = one.container("box")
    address = one.attach(box)
    name = one.report()["Router"]["Name"]
    one.stop()
    assert name in one.refuses("daemon", "run", "--name", "::9").stderr
    assert (
        "--ipalloc-range 10.32.0.0/12"
        in one.refuses("daemon", "run", "--ipalloc-range", "10.64.0.0/16").stderr
    )
    assert "--bridge tulle" in one.refuses("daemon", "run", "--bridge", "other").stderr
    one.relaunch()
    assert box.addresses() == [address]


def test_two_daemons_cannot_share_a_state_directory(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch()
    two.state = one.state
    failed = two.refuses("daemon", "run")
    assert str(one.state) in failed.stderr
