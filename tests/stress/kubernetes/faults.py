"""Faults of tulle, of Kubernetes and of the underlay. Each is a generator that yields while it lasts."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

from lab import wait_until
from lab.kubernetes import Node
from stress.kubernetes.workload import PATIENCE, Workload, add_secondary_addresses, say, send_signal

Fault = Callable[[Node], Iterator[None]]


class Faults:
    def __init__(self, workload: Workload, rng: Random) -> None:
        self._workload, self._cluster, self._rng = workload, workload.cluster, rng
        self._delayed: list[Callable[[], None]] = []

    def random_fault(self) -> contextlib.AbstractContextManager[None]:
        """The first node has the control plane, so it stays connected and registered."""
        of_any_node: dict[Fault, int] = {
            self.kill_tulle: 2,
            self.delete_tulle_pod: 2,
            self.freeze_tulle: 1,
            self.stop_kubelet: 1,
            self.stop_containerd: 1,
            self.stop_api_server: 1,
        }
        weights = of_any_node | {self.partition: 2, self.register_again: 1, self.reboot: 1}
        (fault,) = self._rng.choices(list(weights), list(weights.values()))
        node = self._rng.choice(self._cluster.nodes[0 if fault in of_any_node else 1 :])
        say(f"{fault.__name__} {node.short}")
        return contextlib.contextmanager(fault)(node)

    def after_changes(self) -> None:
        """Begin a fault that would have prevented the changes."""
        while self._delayed:
            self._delayed.pop(0)()

    def _daemon_processes(self, node: Node) -> list[int]:
        found = []
        for pid in node.processes_of(self._cluster.tulle_pod(node).uid):
            with contextlib.suppress(OSError):  # it has exited
                if b"tulle" in Path(f"/proc/{pid}/cmdline").read_bytes():
                    found.append(pid)
        return found

    def kill_tulle(self, node: Node) -> Iterator[None]:
        pod = self._cluster.tulle_pod(node)
        send_signal(self._daemon_processes(node), signal.SIGKILL)
        yield
        if self._cluster.api("GET", pod.url)["status"]["containerStatuses"][0]["restartCount"]:
            self._cluster.delete(pod)  # kubelet's back-off would grow to minutes

    def delete_tulle_pod(self, node: Node) -> Iterator[None]:
        url = self._cluster.tulle_pod(node).url
        self._cluster.api("DELETE", url + self._rng.choice(("", "?gracePeriodSeconds=0")))
        yield

    def freeze_tulle(self, node: Node) -> Iterator[None]:
        pids = self._daemon_processes(node)
        send_signal(pids, signal.SIGSTOP)
        yield
        send_signal(pids, signal.SIGCONT)

    def stop_kubelet(self, node: Node) -> Iterator[None]:
        node.end_program("kubelet")
        yield
        self._cluster.start_kubelet(node)

    def stop_containerd(self, node: Node) -> Iterator[None]:
        node.end_program("containerd")
        yield
        node.serve("containerd")

    def stop_api_server(self, node: Node) -> Iterator[None]:
        """Right after the changes, so that some watches miss them. A daemon may restart without it."""
        self._delayed.append(self._cluster.stop_api_server)
        if self._rng.random() < 0.5:
            say(f"and kill tulle on {node.short}")
            pids = self._daemon_processes(node)
            self._delayed.append(lambda: send_signal(pids, signal.SIGKILL))
        yield
        self._cluster.start_api_server()

    def partition(self, node: Node) -> Iterator[None]:
        self._cluster.lab.partition([node], [other for other in self._cluster.nodes if other is not node])
        yield
        time.sleep(self._rng.choice((0, 5, 25)))
        self._cluster.lab.heal()

    def register_again(self, node: Node) -> Iterator[None]:
        """After a long pause, Kubernetes has deleted the node's pods, and tulle reclaims its addresses."""
        api, url = self._cluster.api, f"/api/v1/nodes/{node.short}"
        api("DELETE", url)
        yield
        if self._rng.random() < 0.4:
            say("wait until its pods are deleted")
            listing = f"/api/v1/pods?fieldSelector=spec.nodeName%3D{node.short}"
            wait_until(lambda: not api("GET", listing)["items"], PATIENCE, interval=2)
            time.sleep(self._rng.choice((0, 45)))
        self._cluster.start_kubelet(node)
        wait_until(lambda: api("GET", url), PATIENCE, interval=1)
        listed = {pod["metadata"]["uid"] for pod in api("GET", "/api/v1/pods")["items"]}
        objects = self._workload.objects
        objects.pods = {key: pod for key, pod in objects.pods.items() if pod["metadata"]["uid"] in listed}

    def reboot(self, node: Node) -> Iterator[None]:
        self._cluster.switch_off(node)
        yield
        self._cluster.switch_on(node)
        add_secondary_addresses(node)
