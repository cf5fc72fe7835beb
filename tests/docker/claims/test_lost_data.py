"""The commands that take a host out of the cluster list the data that goes with it."""

from shop_services import create_network, start_db, start_web, try_db, wait_owners

from lab import Lab, wait_until
from lab.engines import joined_engines


def test_leave_and_revoke_list_the_data_that_other_hosts_need(lab: Lab) -> None:
    staying, leaving, revoked = everybody = joined_engines(lab, 3)
    for project, owner in (("shop", leaving), ("blog", revoked)):
        create_network(project, staying, owner)
        start_web(staying, project)
        start_db(owner, project)
        wait_owners(everybody, project, owner)
    wait_until(lambda: any(each["needed"] for each in leaving.host.json("project", "ls")["claims"]))
    warnings = leaving.host.try_tulle("cluster", "leave").stderr
    assert "the data of db of shop (the volume shop_data) leaves the cluster" in warnings
    assert "of blog" not in warnings
    warnings = staying.host.try_tulle("host", "revoke", revoked.host.short).stderr
    assert f"the data of db of blog (the volume blog_data) was on {revoked.host.short}" in warnings
    for project in ("shop", "blog"):
        assert "which has left the cluster" in try_db(staying, project).stderr
