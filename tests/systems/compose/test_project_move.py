"""``tulle project move`` between two engines: what it copies and refuses, and a kill at each of its steps."""

import re
import shlex
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from systems.compose.placed_project import PlacedProject
from testlib import interrupted_move
from testlib.health import assert_healthy
from testlib.interrupted_move import AFTER_CLAIM, BEFORE_CLAIM, KILL

SERVICES: dict[str, dict[str, Any]] = {
    "db": {
        "volumes": ["data:/data", "./files/uploads:/uploads"],
        "environment": {"PASSWORD": "${PASSWORD:-a$$b}", "NUMBER": 1, "EMPTY": "", "UNSET": None},
    },
    "backup": {"volumes": ["data:/data:ro", "/unused"], "network_mode": "service:db"},
    "web": {"restart": "always"},
    "restore": {
        "profiles": ["restore"],
        "volumes": ["data:/data"],
        "command": "sh -c 'echo old >/data/rows'",
    },
}


class Shop(PlacedProject):
    """``written``: the rows that the database has acknowledged."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(joined_engines(lab, 2))
        self.written: list[str] = []
        self.write(SERVICES)
        self.up(first := self.engines[0])
        first.inside("shop-db-1", "sh", "-c", "head -c 3000000 /dev/urandom >/data/large")
        self.add_row(first)
        self.wait_known("db", first)

    def row_command(self) -> str:
        self.written.append(row := f"row{len(self.written)}")
        return f"docker exec shop-db-1 sh -c 'echo {row} | tee -a /data/rows >>/uploads/rows'"

    def add_row(self, engine: Engine) -> None:
        self.sh(engine, self.row_command())

    def move(
        self, source: Engine, target: Engine, *hook: str, options: Sequence[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Always from the first host, so a move back pulls. ``hook``: a step, and a command to run there."""
        first, second = self.engines
        words = ["shop", "db", second.host.short, "--yes", "--directory", str(self.directory(target))]
        words += options
        program = [sys.executable, interrupted_move.__file__, *hook] if hook else ["tulle", "project", "move"]
        done = self.sh(first, shlex.join([*program, *words, *["--from"] * (source is second)]), check=False)
        print(hook, done.stdout, done.stderr)
        return done

    def owner(self) -> Engine:
        def agreed() -> list[Engine]:
            one, other = (self.rows(engine)["db"]["owners"] for engine in self.engines)
            return [engine for engine in self.engines if one == other == [engine.host.short]]

        return wait_until(agreed, what="both hosts list one owner")[0]

    def assert_complete(self, engine: Engine) -> None:
        assert self.owner() is engine
        assert [each for each in self.engines if "db" in self.running(each)] == [engine]
        assert engine.inside("shop-backup-1", "cat", "/data/rows").split() == self.written
        assert (self.directory(engine) / "files/uploads/rows").read_text().split() == self.written


@pytest.mark.timeout(1800)
def test_no_row_is_lost_by_a_kill_at_any_step(lab: Lab) -> None:
    shop = Shop(lab)
    source, target = shop.engines
    for owner, steps in ((source, BEFORE_CLAIM), (target, AFTER_CLAIM)):
        for step in steps:
            assert shop.move(source, target, step, KILL).returncode in (-9, 137), step
            shop.up(owner)
            shop.add_row(owner)
            shop.assert_complete(owner)
    assert shop.move(source, target).returncode == 0
    shop.assert_complete(target)
    assert not list(shop.directory(target).glob("files/*incoming*"))


@pytest.mark.timeout(900)
def test_a_move_copies_again_keeps_old_copies_and_recovers(lab: Lab) -> None:
    shop = Shop(lab)
    first, second = shop.engines
    first.inside("shop-db-1", "touch", "/data/deleted-later")
    moved = shop.move(first, second, "claim", f"docker start shop-db-1 && {shop.row_command()}")
    assert "was used meanwhile, so it is copied again" in moved.stdout
    assert "`docker volume rm shop_data` there" in moved.stdout
    shop.assert_complete(second)
    assert shop.running(first) == ["web"]
    assert "is on h2 already" in shop.move(first, second).stdout

    for step, command, error in (
        ("archive", "kill -TERM $PPID", "interrupted"),
        ("staged_digests", "for copy in files/*incoming*; do echo >>$copy/rows; done", "differs from the"),
    ):
        failed = shop.move(second, first, step, command).stderr
        assert error in failed
        assert "h2 still owns the data, and runs the services again" in failed
        shop.assert_complete(second)

    second.inside("shop-db-1", "rm", "/data/deleted-later")
    shop.add_row(second)
    assert "the old files in the volume shop_data were set aside" in shop.move(second, first).stdout
    shop.assert_complete(first)
    assert first.inside("shop-db-1", "ls", "/data").split() == ["large", "rows"]
    (old,) = first.docker("volume", "ls", "-q", "--filter", "name=shop_data.old").stdout.split()
    assert "deleted-later" in first.docker("run", "--rm", "-v", f"{old}:/old", IMAGE, "ls", "/old").stdout
    assert len(list(shop.directory(first).glob("files/uploads.old-*/rows"))) == 1


@pytest.mark.timeout(900)
def test_the_source_runs_again_after_an_interrupted_stop_or_a_failed_start(lab: Lab) -> None:
    shop = Shop(lab)
    first, second = shop.engines
    db = {
        "volumes": ["data:/data", "${PWD}/files/uploads:/uploads"],
        "command": "sh -c 'trap \"touch /uploads/stopping\" TERM; while :; do sleep 0.2; done'",
        "stop_signal": "SIGTERM",
        "stop_grace_period": "5s",
    }
    shop.write(SERVICES | {"db": db})
    shop.up(first)
    started = first.inspect("shop-db-1")["State"]["StartedAt"]
    signals = "kill -TERM $PPID; sleep 1; kill -HUP $PPID"  # the second arrives during the recovery
    during_stop = f"(until [ -e files/uploads/stopping ]; do sleep 0.1; done; {signals}) &"
    assert "interrupted. h1 still owns the data" in shop.move(first, second, "stop", during_stop).stderr
    assert first.inspect("shop-db-1")["State"]["StartedAt"] != started  # or Docker would still be stopping it
    shop.assert_complete(first)

    override = shop.directory(second) / "compose.override.yaml"
    override.write_text("services: {db: {devices: [/dev/missing]}}")
    failed = shop.move(first, second).stderr
    assert "/dev/missing" in failed
    assert "h1 still owns the data, and runs the services again" in failed
    shop.add_row(first)
    shop.assert_complete(first)
    assert_healthy(first.host, second.host)

    # Once the target has used the data, it keeps the claim.
    override.write_text("services: {backup: {devices: [/dev/missing]}}")
    assert "run the same command again" in shop.move(first, second).stderr
    shop.add_row(second)
    override.unlink()
    assert shop.move(first, second).returncode == 0
    shop.assert_complete(second)


@pytest.mark.timeout(900)
def test_files_that_are_only_in_a_container_are_never_deleted(lab: Lab) -> None:
    shop = Shop(lab)
    first, second = shop.engines
    shop.sh(first, "docker-compose --profile restore create restore")
    for name in ("shop-db-1", "shop-web-1"):
        first.inside(name, "sh", "-c", "mkdir -p /store /empty; echo row >/store/rows; touch /marker")
    assert "only in its container, and would not move: /store/rows. " in shop.move(first, second).stderr
    shop.assert_complete(first)
    moved = shop.move(first, second, options=["--leave-container-files"])
    shop.assert_complete(second)
    assert second.inspect("shop-restore-1")["State"]["Status"] == "created"
    (image,) = re.findall(r"`docker image rm (\S+)` there deletes", moved.stdout)
    assert first.docker("run", "--rm", image, "cat", "/store/rows").stdout == "row\n"

    shop.write(SERVICES | {"web": {"labels": {"tulle.hosts": second.host.short}}})
    shop.up(second)
    shop.wait_known("web", first, second)
    assert "`docker rm shop-web-1` deletes them" in shop.sh(first, "tulle project up").stderr
    assert shop.running(first) == []
    assert first.inspect("shop-web-1")["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped"
    assert shop.sh(first, "docker cp shop-web-1:/store/rows - | tar -xO").stdout == "row\n"


@pytest.mark.timeout(900)
def test_a_move_that_would_leave_data_behind_stops_nothing(lab: Lab) -> None:
    shop = Shop(lab)
    first, second = shop.engines

    def refusal() -> str:
        started = first.inspect("shop-db-1")["State"]["StartedAt"]
        done = shop.move(first, second)
        assert done.returncode == 1
        assert first.inspect("shop-db-1")["State"]["StartedAt"] == started
        assert second.docker("volume", "ls", "-q").stdout == ""
        return done.stderr

    unasked = shop.sh(
        first, f"tulle project move shop db h2 --directory {shop.directory(second)} </dev/null", False
    )
    assert "h1 will stop shop-backup-1, shop-db-1" in unasked.stdout
    assert "add --yes" in unasked.stderr
    first.docker("create", "--name", "report", "-v", "shop_data:/data", IMAGE, "true")
    assert "report, which is not part of shop" in refusal()
    first.docker("rm", "report")
    first.inside("shop-backup-1", "touch", "/unused/dump")
    assert "backup has data that is only in its container" in refusal()
    first.inside("shop-backup-1", "rm", "/unused/dump")

    (env_file := shop.directory(second) / ".env").write_text("PASSWORD=outdated\n")
    assert "db would run with other settings on h2: PASSWORD. " in refusal()
    env_file.unlink()

    outside = first.host.directory / "outside"
    for engine in shop.engines:
        (shop.directory(engine) / "app.db").write_text(engine.host.short)
    for mount, reason in (
        (f"{outside}:/media", "not a directory inside"),
        ("./app.db:/app.db", "mounted writable"),
    ):
        shop.write(SERVICES | {"db": {"volumes": [*SERVICES["db"]["volumes"], mount]}})
        shop.up(first)
        assert reason in refusal()
    shop.write(SERVICES | {"db": SERVICES["db"] | {"ports": ["5432:5432"]}})
    shop.up(first)
    env_file.write_text("PASSWORD=intended\n")
    preview = f"tulle project move shop db h2 --directory {shop.directory(second)} --allow-other-settings"
    assert "port 5432 will close on h1" in shop.sh(first, f"{preview} </dev/null", False).stdout
    shop.write(SERVICES | {"db": {"volumes": ["data:/elsewhere"]}})
    assert "db would not mount" in refusal()
    second.docker("image", "rm", IMAGE)
    assert f"`docker save {IMAGE} | ssh h2 docker load`" in refusal()
