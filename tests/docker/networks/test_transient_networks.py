"""The networks of CI jobs disappear with their ephemeral host, unless somebody else has used them."""

from e2e.ephemeral_tokens import PASSWORD, invite
from lab import Lab, wait_until
from lab.engines import engines


def test_a_departed_runner_leaves_only_networks_that_others_use(lab: Lab) -> None:
    permanent, runner = engines(lab, 2)
    permanent.host.launch(*PASSWORD)
    token, worker = invite(permanent.host), lab.host()
    for host in (runner.host, worker):
        host.launch("--invitation", token, permanent.host)
    runner.wait_network()
    runner.host.tulle("network", "create", "explicit")
    for name in ("job", "used", "busy"):
        runner.docker("network", "create", "-d", "tulle", name)
        permanent.wait_network(name)
    runner.run("build", options=["--network", "job"])
    permanent.run("visitor", options=["--network", "used"])
    permanent.docker("rm", "--force", "visitor")
    task = worker.container("task")
    wait_until(lambda: worker.http("GET", "/networks/busy")[0] == 200)
    worker.attach(task, "--network", "busy")

    def names() -> set[str]:
        return {network["name"] for network in permanent.host.json("network", "ls")["networks"]}

    runner.host.kill()
    wait_until(lambda: permanent.host.tulle("host", "rm", "--force", runner.host.short) is not None, 60)
    wait_until(lambda: permanent.api("GET", "/networks/job")[0] == 404, 40, "the job's network is removed")
    assert names() == {"explicit", "used", "busy"}
