"""Claims also stop Kamal's accessories, ephemeral hosts, and starts that reach a new daemon."""

import pytest
from released_engines import use_released
from shop_services import REFUSED, create_network, start_db, try_db, try_service, wait_owners

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, engines, joined_engines
from testlib.advice import followed
from testlib.problem_codes import provoked
from tulle.problems import Code


def test_an_accessory_of_kamal_runs_on_one_host(joined: list[Engine]) -> None:
    production, staging = joined
    create_network("kamal", production, staging)
    options = "--detach", "--name=shop-db", "--label=service=shop-db", "--network=kamal", "--volume=db:/data"
    production.docker("run", *options, IMAGE, "sleep", "infinity")
    wait_owners(joined, "kamal", production)
    assert REFUSED in staging.docker("run", *options, IMAGE, "sleep", "infinity", check=False).stderr


def test_an_ephemeral_host_starts_no_empty_database(lab: Lab) -> None:
    permanent, worker = both = engines(lab, 2)
    permanent.host.launch()
    permanent.wait_network()
    create_network("shop", permanent)
    start_db(permanent, "shop")
    token = wait_until(lambda: permanent.host.json("host", "invite", "--reusable", "--ephemeral"), 60)
    worker.host.begin_launch(permanent.host, token=token["invitation"])
    worker.host.wait_ready()
    worker.wait_network("shop")
    wait_owners(both, "shop", permanent)
    assert REFUSED in try_db(worker, "shop").stderr


def test_a_start_that_reaches_a_new_daemon_is_checked(lab: Lab) -> None:
    first, second = both = joined_engines(lab, 2)
    create_network("shop", first, second)
    start_db(first, "shop")
    wait_owners(both, "shop", first)

    second.host.stop()
    second.host.relaunch(wait=False)

    def is_refused() -> bool:
        """A start that is too early fails for another reason, because no daemon is expected yet."""
        started = try_db(second, "shop")
        if started.returncode == 0:
            pytest.fail("an empty database has started")
        return REFUSED in started.stderr

    wait_until(is_refused, 120, what="a start reaches the new daemon")
    second.host.wait_ready()


def test_the_previous_release_and_this_one_observe_each_others_claims(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, old = both = engines(lab, 2)
    with monkeypatch.context() as before:
        use_released(old.host, PREVIOUS_RELEASE, before)
        lab.form_cluster(lab.hosts)
        for project, owner, other in (("ours", new, old), ("theirs", old, new), ("moved", old, new)):
            create_network(project, new, old)
            start_db(owner, project, "--hostname=db")
            wait_owners(both, project, owner)
            assert REFUSED in try_db(other, project, "--hostname=db").stderr
        assert try_service(old, "ours", "backup", "--volume=ours_data:/data:ro").returncode == 0
        old.docker("rm", "--force", "theirs-db-1")
        new.host.tulle("project", "claim", "moved", "db")
        wait_until(lambda: provoked(Code.SECOND_COPY, old.host.report()))
        old.host.stop()
    old.host.relaunch()
    lab.wait_connected(lab.hosts)
    assert "moved-db-1" in wait_until(lambda: provoked(Code.SECOND_COPY, old.host.report()))
    assert "ours-backup-1" in wait_until(lambda: provoked(Code.STALE_VOLUME, old.host.report()))
    assert try_service(old, "ours", "backup", "--volume=ours_data:/data:ro").returncode == 0
    assert REFUSED in try_db(new, "theirs").stderr
    start_db(old, "theirs")
    with followed(Code.STALE_VOLUME, old.host.report) as advice:
        advice.run(old, "docker stop")
