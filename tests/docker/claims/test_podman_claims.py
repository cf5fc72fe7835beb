"""Podman's containers claim their data like Docker's."""

import pytest
from shop_services import REFUSED, labels

from lab import CommandFailed, Host, Lab, podman, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())

DB = "--network", "tulle", "--volume", "shop_data:/data", *labels("shop", "db")


def wait_owners(host: Host, *expected: Host) -> None:
    names = [owner.short for owner in expected]
    wait_until(lambda: [row["host"] for row in host.json("project", "ls")["claims"]] == names)


def test_a_second_start_is_refused_until_the_service_moves(lab: Lab) -> None:
    first, second = hosts = [lab.host(kind=podman.NewPodmanHost) for _ in range(2)]
    lab.form_cluster(hosts)
    first.start_container("shop_db_1", *DB)
    wait_owners(second, first)
    with pytest.raises(CommandFailed, match=rf"{REFUSED} {first.short} \(the volume shop_data\)"):
        second.start_container("shop_db_1", *DB)
    with pytest.raises(CommandFailed, match="one-off container"):
        second.start_container("shop_db_tmp1", *DB)  # as from `podman-compose run`

    second.tulle("project", "claim", "shop", "db")
    second.podman("start", "shop_db_1")
    wait_until(lambda: provoked(Code.SECOND_COPY, first.report()))
    first.podman("rm", "--force", "--time=0", "shop_db_1")
    second.podman("rm", "--force", "--time=0", "--all")
    wait_owners(first, second)
    second.podman("volume", "rm", "shop_data")
    wait_until(
        lambda: second.short not in second.tulle("project", "ls"), what="the claim ends with the volume"
    )


def test_another_projects_published_port_is_refused(lab: Lab) -> None:
    host = lab.host(kind=podman.NewPodmanHost)
    host.launch()
    web = "--network", "tulle", "--label", "tulle.publish=8001"
    host.start_container("shop_web_1", *web, *labels("shop", "web"))
    wait_owners(host, host)
    with pytest.raises(CommandFailed, match="port 8001/tcp of all hosts belongs to the project shop"):
        host.start_container("staging_web_1", *web, *labels("staging", "web"))
    host.podman("restart", "--time=0", "shop_web_1")
