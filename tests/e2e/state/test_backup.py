"""``tulle backup``, and what a new machine does with a good or an unusable backup."""

import gzip
import os
import shlex
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from lab import Host, Lab, run, wait_until
from lab.host import tulle_program
from lab.mode import INIT
from testlib.problem_codes import provoked
from tulle.daemon.state.identity import machine_record
from tulle.host.state.store import Record, Store
from tulle.problems import Code

NOBODY = 65534


def restore(host: Host, content: bytes) -> Path:
    host.state.mkdir(mode=0o700, exist_ok=True)
    (host.state / "tulle.db").write_bytes(content)
    return host.state / "tulle.db"


def wait_for_copy(original: Path, copy: Path) -> None:
    """The daemon may be ready before it has written the file."""
    wait_until(lambda: copy.exists() and copy.read_text() == original.read_text(), what=f"it has {copy.name}")


@pytest.mark.gate
def test_only_a_complete_backup_starts_a_new_machine(lab: Lab, tmp_path: Path) -> None:
    lost, new = lab.make_hosts(2)
    lost.tulle(*INIT)
    lost.tulle("network", "create", "shop")
    backup = tmp_path / "Monday's backup #1?.db"
    lost.tulle("backup", backup)
    assert backup.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [backup]
    complete, without_wal = backup.read_bytes(), (lost.state / "tulle.db").read_bytes()
    lost.tulle("daemon", "stop")

    for unusable in (b"", gzip.compress(complete), complete[: len(complete) // 2], without_wal):
        file = restore(new, unusable)
        refused = new.refuses("daemon", "run")
        assert "replace it with a complete, uncompressed backup" in refused.stderr
        assert file.read_bytes() == unusable
        assert [path.name for path in new.state.glob("tulle.db*")] == ["tulle.db"]

    restore(new, complete)
    new.launch()
    assert new.report()["Router"]["Encryption"]
    assert "shop" in new.tulle("network", "ls")
    wait_for_copy(lost.state / "password", new.state / "password")


def test_a_restored_host_passes_the_health_check(lab: Lab, tmp_path: Path) -> None:
    lost, new = lab.make_hosts(2)
    lost.tulle(*INIT)
    lost.tulle("backup", tmp_path / "backup.db")
    lost.tulle("daemon", "stop")
    with closing(Store(restore(new, (tmp_path / "backup.db").read_bytes()))) as store:
        store.commit([machine_record(b"the lost machine")])  # the hosts of a lab are one machine
    new.launch()
    wait_until(lambda: new.tulle("status", "--check", "--ignore", "host-overloaded"))
    assert "another machine" in provoked(Code.STATE_MOVED, new.report())


def test_a_backup_keeps_its_key_on_a_machine_that_ran_init(lab: Lab, tmp_path: Path) -> None:
    lost, new = lab.make_hosts(2)
    for host in (lost, new):
        host.tulle(*INIT)
    lost.tulle("backup", tmp_path / "backup.db")
    new.tulle("daemon", "stop")
    with closing(Store(restore(new, (tmp_path / "backup.db").read_bytes()))) as store:
        store.commit([machine_record(b"the lost machine")])  # the hosts of a lab are one machine
    assert "remove the files host-key and password" in new.refuses("daemon", "run").stderr

    secrets = [new.state / "host-key", new.state / "password"]
    for file in secrets:
        file.unlink()
    new.launch()
    for file in secrets:
        wait_for_copy(lost.state / file.name, file)


def test_a_failed_backup_keeps_the_previous_one(lab: Lab, tmp_path: Path) -> None:
    permanent, ephemeral = lab.make_hosts(2)
    backup = tmp_path / "disk" / "backup.db"
    assert "there is no state" in permanent.refuses("backup", backup).stderr
    permanent.tulle(*INIT)
    assert "no such file or directory" in permanent.refuses("backup", backup).stderr
    for target in ("-", "/dev/null", tmp_path):
        assert "is not a regular file" in permanent.refuses("backup", target).stderr
    assert "is the state directory" in permanent.refuses("backup", permanent.state / "tulle.db").stderr

    backup.parent.mkdir()
    run(["mount", "-t", "tmpfs", "-o", "size=8k", "small", backup.parent])
    try:
        backup.write_text("the previous backup")
        assert "is full" in permanent.refuses("backup", backup).stderr
        assert list(backup.parent.iterdir()) == [backup]
        assert backup.read_text() == "the previous backup"
    finally:
        run(["umount", backup.parent])

    ephemeral.tulle(*shlex.split(permanent.tulle("host", "invite", "--ephemeral"))[1:])
    assert "on a permanent host" in ephemeral.refuses("backup", backup).stderr
    assert not backup.exists()


def test_a_backup_follows_only_the_users_own_link(tmp_path: Path) -> None:
    with closing(Store(tmp_path / "state" / "tulle.db")) as store:
        store.commit([Record("daemon", "name", b"02:00:00:00:00:01")])
    link, linked = tmp_path / "backup.db", tmp_path / "linked"
    linked.write_text("another file")
    link.symlink_to(linked)
    command = [*tulle_program(), "backup", str(link)]
    environment = os.environ | {
        "TULLE_STATE_DIR": str(tmp_path / "state"),
        "TULLE_SOCKET": str(tmp_path / "tulle.sock"),
    }

    os.lchown(link, NOBODY, NOBODY)
    refused = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "is another user's symbolic link" in refused.stderr
    assert linked.read_text() == "another file"

    os.lchown(link, os.geteuid(), os.getegid())
    subprocess.run(command, env=environment, capture_output=True, check=True)
    assert link.is_symlink()
    assert linked.read_bytes().startswith(b"SQLite")
