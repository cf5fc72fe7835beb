"""Which of Podman's containers and pods get new clients."""

import json
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest

from runtimes.podman.fake_host import ID, FakeHost
from testlib.problem_codes import provoked
from tulle.problems import Code
from tulle.runtimes.podman.database import RUNNING

EXITED = 6
CHECKED = {"healthcheck": {"Test": ["CMD", "true"]}}
RESTARTED = {"restart_policy": "always"}
INIT = {"init_container_type": "always"}
RUNS = {"state": RUNNING}
FINISHED = {"state": EXITED}
CRASHED = {"state": EXITED, "exitCode": 1, "restartPolicyMatch": True}
STOPPED = {"state": EXITED, "stoppedByUser": True}
SIDECAR = {}, RUNS

Fields = dict[str, object]


class PodHost(FakeHost):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.root = root
        self.store({"name": "infra", "pod": "web", "pause": True})

    def add(self, name: str, config: Fields, state: Fields, health: str = "healthy") -> Path:
        """Add a container, by default to the pod. Returns its health log."""
        log = self.root / name / "healthcheck.log"
        log.parent.mkdir()
        log.write_text(json.dumps({"Status": health}))
        rows = {
            "Config": {"id": name, "name": name, "pod": "web", **config},
            "State": {"runDir": str(log.parent / "userdata"), **state},
        }
        with closing(sqlite3.connect(self.database)) as database, database:
            for table, row in rows.items():
                database.execute(f"INSERT INTO Container{table} VALUES (?, ?)", [name, json.dumps(row)])
        return log

    def is_ready(self, container_id: str = ID) -> bool:
        container = self.containers.inventory.get(container_id)
        assert container is not None
        return container.ready


PODS = {
    "the application runs": (True, [(CHECKED, RUNS)]),
    "the application has crashed": (False, [({}, CRASHED)]),
    "the application was removed": (False, []),
    "only an init container runs": (False, [(INIT, RUNS)]),
    "the init container has finished": (True, [(INIT | CHECKED, STOPPED), ({}, RUNS)]),
    "crashed beside a sidecar": (False, [(CHECKED, CRASHED), SIDECAR]),
    "stopped beside a sidecar": (False, [(CHECKED, STOPPED), SIDECAR]),
    "gave up beside a sidecar": (False, [(CHECKED, FINISHED, "unhealthy"), SIDECAR]),
    "restarts beside a sidecar": (False, [(RESTARTED, CRASHED), SIDECAR]),
    "a sidecar was stopped": (True, [(CHECKED, RUNS), (RESTARTED, STOPPED)]),
    "a job has failed": (True, [(CHECKED, RUNS), ({}, CRASHED)]),
    "a job with the image's check has finished": (True, [(CHECKED, RUNS), (CHECKED, FINISHED, "starting")]),
}


@pytest.mark.parametrize("case", PODS)
async def test_a_pod_is_ready_while_its_services_are(tmp_path: Path, case: str) -> None:
    host, (expected, members) = PodHost(tmp_path), PODS[case]
    for number, member in enumerate(members):
        host.add(f"member{number}", *member)
    await host.podman.take_over()
    await host.podman._poll()
    assert host.is_ready() is expected


async def test_a_pod_is_not_ready_before_its_application_starts(tmp_path: Path) -> None:
    host = PodHost(tmp_path)
    await host.podman.take_over()
    assert not host.is_ready()


async def test_a_damaged_health_log_affects_only_its_container(tmp_path: Path) -> None:
    host = PodHost(tmp_path)
    app_log = host.add("app", CHECKED, RUNS)
    other_log = host.add("other", CHECKED | {"pod": "", "labels": {"tulle.publish": "80"}}, RUNS, "unhealthy")
    await host.podman.take_over()
    await host.podman._poll()
    other_log.write_text("")
    app_log.write_text('{"Status": "unhealthy"}')
    for _ in range(2):
        await host.podman._poll()
    assert (host.is_ready(), host.is_ready("other")) == (False, False)
    assert "of other" in provoked(Code.PODMAN_UNREADABLE, host.podman.problems())


async def test_settings_that_cannot_be_read_are_a_problem(tmp_path: Path) -> None:
    host = PodHost(tmp_path)
    await host.podman.take_over()
    (tmp_path / "etc/containers").mkdir(parents=True)
    (tmp_path / "etc/containers/containers.conf").write_text("[engine")
    for _ in range(2):
        with suppress(ValueError):
            await host.podman._poll()
    assert "containers.conf" in provoked(Code.PODMAN_UNREADABLE, host.podman.problems())
