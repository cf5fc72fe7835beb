"""tulle as the network of a Kubernetes cluster: three nodes, a NetworkPolicy, and a lost API server."""

import json
import shutil
import socket
import sys

from presentation import Demo, Stage, run_demo

from lab import Lab, machine
from lab.kubernetes import Cluster, Pod

POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "only-web"},
    "spec": {
        "podSelector": {"matchLabels": {"name": "db"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"name": "web"}}}], "ports": [{"port": 5432}]}],
    },
}


class KubernetesDemo(Demo):
    def __init__(self, lab: Lab, stage: Stage) -> None:
        stage.does("starts etcd, the control plane and three nodes with containerd, kubelet and kube-proxy")
        self.cluster = Cluster(lab, nodes=3)
        self.first = self.cluster.first
        (self.first.directory / ".kube").mkdir()
        shutil.copy(self.cluster.kubeconfig, self.first.directory / ".kube/config")
        self.directory = self.cluster.directory
        super().__init__(lab, stage, self.cluster.nodes)

    def steps(self) -> None:
        self.install()
        self.start_pods()
        self.enforce_policy()
        self.lose_api_server()

    def install(self) -> None:
        self.stage.section("One manifest", "Nodes without a pod network are not ready.")
        self.stage.type(self.first, "kubectl get nodes")
        self.stage.does("imports tulle's image on each node, and runs `kubectl apply -f tulle.yaml`")
        self.cluster.install_tulle()
        self.stage.type(self.first, "kubectl wait --for=condition=Ready nodes --all --timeout=50s")
        self.stage.type(self.first, "kubectl -n kube-system exec daemonset/tulle -- tulle status connections")
        self.stage.claim(
            "the traffic between nodes is encrypted", lambda: self.first.report()["Router"]["Encryption"]
        )

    def start_pods(self) -> None:
        self.stage.section("Pods and a Service", "web, db and guest each run on a different node.")
        cluster, (first, second, third) = self.cluster, self.cluster.nodes
        self.web, self.guest = cluster.pod("web", first), cluster.pod("guest", third)
        db = cluster.pod("db", second, container={"command": ["httpd", "-f", "-p", "5432", "-h", "/etc"]})
        self.service = cluster.service("db", {"name": "db"}, 5432)["clusterIP"]
        cluster.wait_running(self.web, db, self.guest)
        self.stage.type(self.first, "kubectl get pods -o wide | cut -c -70")
        for pod in (self.web, self.guest):
            self.stage.claim(f"{pod.name} reaches the Service db", lambda pod=pod: self.reaches_db(pod))

    def enforce_policy(self) -> None:
        self.stage.section("A NetworkPolicy", "Only web may connect to db. `tulle trace` shows the policy.")
        (self.directory / "only-web.json").write_text(json.dumps(POLICY))
        self.stage.type(self.first, f"kubectl apply -f {self.directory}/only-web.json")
        self.check_policy()
        self.stage.type(self.first, "tulle trace default/guest default/db:5432 || true")

    def lose_api_server(self) -> None:
        self.stage.section("Without the API server", "The pod network and its policies do not depend on it.")
        self.stage.does("kills the API server")
        self.cluster.stop_api_server()
        self.stage.claim("tulle reports it", lambda: "API server" in self.first.http("GET", "/status")[1])
        self.stage.type(self.first, "tulle status", shown=6)
        self.check_policy()

    def check_policy(self) -> None:
        self.stage.claim("guest cannot reach db", lambda: not self.reaches_db(self.guest))
        self.stage.claim("web reaches db", lambda: self.reaches_db(self.web))

    def reaches_db(self, pod: Pod) -> bool:
        with pod.socket(kind=socket.SOCK_STREAM) as connection:
            connection.settimeout(2)
            return connection.connect_ex((self.service, 5432)) == 0


if __name__ == "__main__":
    sys.exit(run_demo(KubernetesDemo, Stage(), machine.missing()))
