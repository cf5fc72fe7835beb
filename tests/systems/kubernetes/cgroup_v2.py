"""One node with cgroup v2, as kubelet requires from 1.35 on: see ``.ci/run kubernetes-cgroup-v2``.

It runs in user-mode Linux, so that the machine's own cgroup version does not matter. A second node is too
slow there. pytest collects this file only by its name.
"""

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from scene import PORT, named

from lab import Lab, helm, run, wait_until
from lab.distributions import CurrentNode
from lab.echo import ask, is_open, serve
from lab.kubernetes import DAEMONSET, Cluster, Node, Pod

pytestmark = pytest.mark.timeout(2400)
CGROUPS = Path("/sys/fs/cgroup")
POLICIES = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies"
NODE_CRITICAL = -997
"""kubelet's ``oom_score_adj`` for the priority class ``system-node-critical``."""


class UnifiedCluster(Cluster):
    node_kind = CurrentNode
    containerd = Cluster.containerd.replace("restrict_oom_score_adj = true", "")

    def _kubelet_settings(self, node: Node) -> dict[str, Any]:
        return super()._kubelet_settings(node) | {"failCgroupV1": True}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    assert Path("/proc/cpuinfo").read_text().count("User Mode Linux"), "run `.ci/run kubernetes-cgroup-v2`"
    # Without these lines, kubelet exits with "could not detect clock speed".
    cpuinfo = tmp_path / "cpuinfo"
    cpuinfo.write_text("processor\t: 0\ncpu MHz\t\t: 2000.000\nphysical id\t: 0\ncore id\t\t: 0\n")
    run(["mount", "--bind", cpuinfo, "/proc/cpuinfo"])
    controllers = (CGROUPS / "cgroup.controllers").read_text().split()
    (CGROUPS / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in controllers))
    with Lab() as lab:
        made = UnifiedCluster(lab, nodes=1, proxy="nftables")
        yield made
        print(made.tulle_logs())  # pytest shows it after a failure


def daemon_process(cluster: Cluster) -> Path:
    pids = cluster.first.processes_of(cluster.tulle_pod(cluster.first).uid)
    processes = (Path(f"/proc/{pid}") for pid in pids)
    return next(process for process in processes if b"tulle" in (process / "cmdline").read_bytes())


def check_node(cluster: Cluster, client: Pod, server: Pod, service: str) -> None:
    """A Service, a policy, and what the commands in the daemon's pod say about them."""
    tulle = partial(cluster.kubectl, "-n", "kube-system", "exec", "daemonset/tulle", "--", "tulle")
    trace = "trace", f"default/{client.name}", f"default/{server.name}:{PORT}"
    daemon = daemon_process(cluster)
    assert (daemon / "cgroup").read_text().startswith("0::/")
    assert int((daemon / "oom_score_adj").read_text()) == NODE_CRITICAL
    assert "/dev/net/tun" in run(["ls", "-l", daemon / "fd"], check=False).stdout
    assert wait_until(partial(ask, client, service, 80)) == [server.name, client.addresses[4]]

    cluster.api("POST", POLICIES, {"metadata": {"name": "closed"}, "spec": named(server.name)})
    wait_until(lambda: "default/closed blocks" in " ".join(tulle(*trace, check=False).split()), interval=1)
    assert not is_open(client, service, 80)
    cluster.api("PATCH", f"{POLICIES}/closed", {"spec": {"ingress": [{"from": [named(client.name)]}]}})
    wait_until(partial(ask, client, service, 80))
    wait_until(lambda: "default/closed allows" in " ".join(tulle(*trace).split()), interval=1)

    def has_no_problems() -> bool:
        status = tulle("status")
        assert "no problems" in status.lower(), status
        return True

    wait_until(has_no_problems, interval=1)
    cluster.api("DELETE", f"{POLICIES}/closed")


def test_the_manifest_and_the_chart_without_privileges(cluster: Cluster) -> None:
    cluster.install_tulle()
    web, database = cluster.pod("web", cluster.first), cluster.pod("db", cluster.first)
    service = cluster.service("db", {"name": "db"}, 80, PORT)["clusterIP"]
    cluster.wait_running(web, database)
    with contextlib.ExitStack() as cleanup:
        serve(cleanup, database, PORT)
        check_node(cluster, web, database, service)

        # With cgroup v2, an eBPF program of the runtime decides whether the pod may open /dev/net/tun.
        cluster.kubectl("-n", "kube-system", "delete", "daemonset/tulle", "--cascade=foreground")
        helm.install(cluster, "--take-ownership", "--force-conflicts", "--set=useCapabilities=true")
        assert "privileged" not in cluster.kubectl("get", "--raw", DAEMONSET)
        newcomer = cluster.pod("newcomer", cluster.first)
        cluster.wait_running(newcomer)
        check_node(cluster, newcomer, database, service)
