"""Which stopped containers `status` reports."""

import pytest
from msgspec.structs import replace

from tulle.runtimes.podman import failed_restarts
from tulle.runtimes.podman.database import RUNNING, Config, State
from tulle.runtimes.podman.failed_restarts import FailedRestarts, Stopped, awaiting_restart

WEB = Config(id="1", name="web", restart_policy="always")
JOB = replace(WEB, restart_policy="on-failure", restart_retries=2)
CRASHED = State(started_at="2026-01-01", exited_by_itself=True, exit_code=1)
REFUSED = State(started_at="2026-01-01", stopped_by_user=True, error='netavark: plugin "tulle" failed: ...')


@pytest.mark.parametrize(
    ("config", "state", "expected"),
    [
        pytest.param(WEB, CRASHED, True, id="failed restart"),
        pytest.param(WEB, replace(CRASHED, stopped_by_user=True), False, id="stopped afterwards"),
        pytest.param(WEB, replace(CRASHED, state=RUNNING), False, id="running"),
        pytest.param(WEB, REFUSED, True, id="failed start"),
        pytest.param(WEB, replace(REFUSED, error="no such file"), False, id="another error"),
        pytest.param(WEB, replace(REFUSED, started_at="0001-01-01"), False, id="never ran"),
        pytest.param(replace(WEB, restart_policy="no"), REFUSED, False, id="no policy"),
        pytest.param(JOB, CRASHED, True, id="failed job"),
        pytest.param(JOB, replace(CRASHED, exit_code=0), False, id="finished job"),
        pytest.param(JOB, replace(CRASHED, restart_count=2), False, id="no retries left"),
    ],
)
def test_which_containers_should_run(config: Config, state: State, expected: bool) -> None:
    assert bool(awaiting_restart([(config, state, {})])) == expected


@pytest.mark.parametrize(("seconds", "expected"), [(0, ["podman start sidecar web"]), (3600, [])])
def test_only_lasting_failures_on_tulle_networks_are_reported(
    monkeypatch: pytest.MonkeyPatch, seconds: float, expected: list[str]
) -> None:
    monkeypatch.setattr(failed_restarts, "RESTART_TIME", seconds)
    stopped: Stopped = [
        (WEB, CRASHED, {"shop": []}),
        (replace(WEB, id="2", name="sidecar", network_of=WEB.id), CRASHED, {}),
        (replace(WEB, id="3", name="bridged"), CRASHED, {"podman": []}),
    ]
    restarts = FailedRestarts()
    restarts.update(awaiting_restart(stopped))
    assert [problem.remedy.split("`")[1] for problem in restarts.problems({"shop"})] == expected
