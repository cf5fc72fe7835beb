"""An empty copy that starts first does not lock out data that has no claim, or whose claim is not known."""

from pathlib import Path

import pytest
from released_engines import use_released
from shop_services import (
    REFUSED,
    create_network,
    labels,
    owners,
    start_db,
    start_web,
    try_db,
    try_service,
    wait_owners,
    wait_served_by,
)

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, engines


def run_on_bridge(engine: Engine, project: str, *options: str) -> None:
    """``up``, a write, and ``down``."""
    name, write = f"{project}-db-1", ("sh", "-c", "echo row >/data/rows; sleep 1")
    engine.docker("run", "--name", name, *labels(project, "db"), *options, IMAGE, *write)
    engine.docker("rm", name)


def test_a_host_that_joins_with_the_volumes_of_stopped_projects_keeps_them(lab: Lab) -> None:
    empty, real = both = engines(lab, 2)
    for project in ("shop", "moved", "deleted", "blank"):
        real.docker("volume", "create", f"--label=com.docker.compose.project={project}", f"{project}_data")
        if project != "blank":
            real.docker("run", "--rm", f"--volume={project}_data:/data", IMAGE, "touch", "/data/rows")
    lab.form_cluster(lab.hosts)
    for project in ("shop", "moved", "deleted", "blank"):
        create_network(project, empty, real)
    for _ in range(2):
        assert f"{REFUSED} {real.host.short} (the volume shop_data)" in try_db(empty, "shop").stderr
    assert owners(empty, "shop") == []
    start_db(real, "shop")
    wait_owners(both, "shop", real)

    start_db(empty, "blank")
    assert "`tulle project claim moved db`" in try_db(empty, "moved").stderr
    empty.host.tulle("project", "claim", "moved", "db")
    start_db(empty, "moved")
    assert REFUSED in try_db(empty, "deleted").stderr
    real.docker("volume", "rm", "deleted_data")
    wait_until(lambda: try_db(empty, "deleted").returncode == 0, what="the data is known to be gone")


def test_a_directory_is_remembered_when_its_project_leaves_its_bridge(
    joined: list[Engine], tmp_path: Path
) -> None:
    empty, real = joined
    (tmp_path / "init").mkdir()
    (tmp_path / "init" / "schema.sql").touch()
    init = f"--volume={tmp_path}/init:/init"
    mounts = {each: (init, f"--volume={tmp_path}/{each.host.short}:/data") for each in joined}
    run_on_bridge(real, "old", *mounts[real])
    create_network("old", empty, real)
    for _ in range(2):  # the first attempt may leave an empty directory
        refusal = try_service(empty, "old", "db", *mounts[empty]).stderr
        assert f"{REFUSED} {real.host.short} (the directory {tmp_path}/{real.host.short})" in refusal
    assert try_service(empty, "old", "db", *mounts[empty], "--label=tulle.replicated=true").returncode == 0
    assert try_service(real, "old", "db", *mounts[real]).returncode == 0
    wait_owners(joined, "old", real)

    for engine in joined:
        run_on_bridge(engine, "both", "--volume=both_data:/data")
    create_network("both", empty, real)
    for engine in joined:
        wait_until(
            lambda engine=engine: "here too" in try_db(engine, "both").stderr, what="tulle does not guess"
        )
    empty.host.tulle("project", "claim", "both", "db")
    start_db(empty, "both")


def test_claims_pass_through_a_host_of_the_previous_release(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    middle, owner, reader = engines(lab, 3)
    use_released(middle.host, PREVIOUS_RELEASE, monkeypatch)
    lab.cut(owner.host, reader.host)
    lab.form_cluster([middle.host, owner.host])
    create_network("shop", owner)
    start_db(owner, "shop")
    reader.host.begin_launch(middle.host, token=middle.host.invite())
    reader.host.wait_ready()
    reader.wait_network("shop")
    start_web(reader, "shop")
    wait_served_by([reader], "shop", owner)
    assert f"{REFUSED} {owner.host.short}" in try_db(reader, "shop").stderr
    # A claim from before the reader has joined comes with the periodic gossip, every 30 s.
    wait_until(lambda: owners(reader, "shop") == [owner.host.short], 90, "the earlier claim has arrived")
    create_network("blog", owner, reader)
    start_db(owner, "blog")
    wait_owners([reader], "blog", owner)
    owner.host.stop()
    for project in ("shop", "blog"):
        assert f"(the volume {project}_data)" in try_db(reader, project).stderr
