"""Real daemons with --kubernetes, and a small API server in this process, for a guest of ``scripts/kernel``.

A real control plane is too slow there. Tests play kubelet and the runtime: ``SmallNode.pod``.
"""

import contextlib
import json
import secrets
import socket
import ssl
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from lab import Lab, run, wait_until
from lab.container import Container
from lab.echo import TCP, background, listen
from lab.mode import Mode
from lab.plugin_host import PluginHost

_PORT = 6443
API_CLUSTER_IP = "10.96.0.1"
"""Only in the daemons' environment: there is no kube-proxy."""
Key = tuple[str, str, str]
"""The plural of the kind, the namespace, and the name."""


class ApiServer(ThreadingHTTPServer):
    """It gets, lists, watches and patches. Objects are never deleted."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(("", 0), _Request, bind_and_activate=False)
        self.host, self.certificate = lab.host("control"), lab.directory / "api.crt"
        self._tls = tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.renew_certificate()
        self.socket.close()
        plain = listen(self.host, TCP, _PORT)
        self.socket = tls.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)
        self.history: list[tuple[Key, Any]] = []
        """Each version of each object. Its position is its resource version."""
        self.changed, self.epoch = threading.Condition(), 0
        for name in ("default", "kube-system"):
            self.put(("namespaces", "", name))
        for kind in ("secrets", "configmaps"):
            self.put((kind, "kube-system", "tulle"))
        background(self.serve_forever)

    def renew_certificate(self) -> None:
        """For new connections. It is its own CA."""
        key = self.certificate.with_suffix(".key")
        run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
             "-subj", "/CN=lab", "-addext", f"subjectAltName=IP:{self.host.address}",
             "-keyout", key, "-out", self.certificate])  # fmt: skip
        self._tls.load_cert_chain(self.certificate, key)

    def end_watches(self) -> None:
        with self.changed:
            self.epoch += 1
            self.changed.notify_all()

    def server_close(self) -> None:
        self.shutdown()
        self.end_watches()
        super().server_close()

    def put(self, key: Key, labels: dict[str, str] | None = None, **fields: Any) -> Any:
        """Create an object with the label ``name``, or replace some of its fields."""
        _, namespace, name = key
        with self.changed:
            metadata: dict[str, Any] = {"name": name, "namespace": namespace, "uid": "-".join(key)}
            metadata["labels"] = {"name": name, **(labels or {})}
            metadata["resourceVersion"] = str(len(self.history) + 1)
            changed = dict(self.history).get(key, {}) | fields | {"metadata": metadata}
            self.history.append((key, changed))
            self.changed.notify_all()
        return changed

    def delete(self, key: Key) -> None:
        self.put(key, deleted=True)


class _Request(BaseHTTPRequestHandler):
    server: ApiServer

    def handle(self) -> None:
        with contextlib.suppress(OSError):  # the daemon has stopped
            super().handle()

    def log_message(self, *_: object) -> None:
        """Nothing is logged."""

    def _target(self) -> tuple[Key, dict[str, str]]:
        url = urlsplit(self.path)
        words, namespace = url.path.partition("/v1/")[2].split("/"), ""
        if len(words) > 2:
            _, namespace, *words = words
        return (words[0], namespace, "".join(words[1:])), dict(parse_qsl(url.query))

    def _respond(self, status: int, body: object = None) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if body is not None:
            self.wfile.write(json.dumps(body).encode())

    def do_PATCH(self) -> None:
        key, _ = self._target()
        patch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with self.server.changed:
            stored = dict(self.server.history)[key]
            version = stored["metadata"]["resourceVersion"]
            if patch.get("metadata", {}).get("resourceVersion", version) != version:
                self._respond(409, {"message": "the object has been modified"})
                return
            data = stored.get("data", {}) | patch.get("data", {})
            kept = {name: value for name, value in data.items() if value is not None}
            self._respond(200, self.server.put(key, data=kept))

    def do_GET(self) -> None:
        (kind, namespace, name), query = self._target()
        selected = name or query.get("fieldSelector", "").partition("metadata.name=")[2]

        def matching(history: list[tuple[Key, Any]]) -> list[Any]:
            return [
                found
                for key, found in dict(history).items()
                if key == (kind, namespace or key[1], selected or key[2])
            ]

        history, epoch = self.server.history.copy(), self.server.epoch
        found = [stored for stored in matching(history) if "deleted" not in stored]
        if name:
            self._respond(*((200, found[0]) if found else (404, {"message": "not found"})))
        elif "watch" not in query:
            self._respond(200, {"metadata": {"resourceVersion": str(len(history))}, "items": found})
        else:
            self._respond(200)
            sent = int(query["resourceVersion"])
            while epoch == self.server.epoch:
                with self.server.changed:
                    if len(self.server.history) <= sent:
                        self.server.changed.wait(1)
                    news = self.server.history[sent:]
                sent += len(news)
                for changed in matching(news):
                    event = "DELETED" if "deleted" in changed else "MODIFIED"
                    self.wfile.write(json.dumps({"type": event, "object": changed}).encode() + b"\n")


class SmallNode(PluginHost):
    places = (*PluginHost.places, "/run/secrets")
    uses_cni = False
    mode = Mode.BARE  # as in the manifest; the password is in a Secret
    api: ApiServer
    account: Path

    def environment(self) -> dict[str, str]:
        server = {
            "KUBERNETES_SERVICE_HOST": str(self.api.host.address),
            "KUBERNETES_SERVICE_PORT": str(_PORT),
            "KUBERNETES_PORT": f"tcp://{API_CLUSTER_IP}:443",
        }
        kept = super().environment().items()
        return {name: value for name, value in kept if not name.startswith("DOCKER")} | server

    def register(self, api: ApiServer) -> None:
        self.api, account = api, self.private("/run/secrets") / "kubernetes.io/serviceaccount"
        self.account = account
        self._calls: dict[str, list[tuple[Any, dict[str, str]]]] = {}
        self._attempts = Counter[str]()
        account.mkdir(parents=True)
        for name, text in {
            "token": "lab",
            "namespace": "kube-system",
            "ca.crt": api.certificate.read_text(),
        }.items():
            (account / name).write_text(text)
        self.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        addresses = [{"type": "InternalIP", "address": str(self.address)}]
        api.put(("nodes", "", self.short), status={"addresses": addresses})

    def begin_as_node(self, *arguments: str) -> None:
        self.begin_launch("--kubernetes", "--no-pm-qos", "--status-addr", "127.0.0.1:6782", *arguments)

    def passes_readiness_probe(self) -> bool:
        return " 200 " in self.status_page("/ready").partition("\n")[0]

    def status_page(self, path: str) -> str:
        """With the head of the response."""
        with self.socket(kind=socket.SOCK_STREAM) as probe:
            probe.connect(("127.0.0.1", 6782))
            probe.sendall(f"GET {path} HTTP/1.0\r\nHost: 127.0.0.1:6782\r\n\r\n".encode())
            with probe.makefile() as response:
                return response.read()

    def first_network(self) -> Any:
        """The network that a runtime would use."""
        for file in sorted(self.private("/etc/cni").glob("net.d/*.conflist")):
            with contextlib.suppress(FileNotFoundError):  # the daemon has just removed it
                return json.loads(file.read_text())
        raise AssertionError(f"{self.short} has no CNI network")

    def pod(self, name: str, is_reported: bool = True, **capabilities: Any) -> tuple[Container, str]:
        """A sandbox and its IPv4 address. The chain of the node's network is called with ``capabilities``."""
        self.api.put(("pods", "default", name), spec={"nodeName": self.short}, status={"phase": "Pending"})
        return self.new_sandbox(name, is_reported, **capabilities)

    def new_sandbox(self, name: str, is_reported: bool = True, **capabilities: Any) -> tuple[Container, str]:
        """Like ``pod``, for a Pod object that exists."""
        key, attempt = ("pods", "default", name), self._attempts[name]
        self._attempts[name] += 1
        sandbox, uid = self.container(f"{name}{attempt or ''}"), "-".join(key)
        variables = {"CONTAINERID": secrets.token_hex(32), "NETNS": str(sandbox.path), "IFNAME": "eth0"}
        variables["ARGS"] = f"IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME={name};K8S_POD_UID={uid}"
        network, result = self.first_network(), None
        for plugin in network.pop("plugins"):
            passed = {
                what: value for what, value in capabilities.items() if what in plugin.get("capabilities", ())
            }
            call = network | plugin | {"runtimeConfig": passed} | ({"prevResult": result} if result else {})
            result = self.cni("ADD", call, f"/usr/lib/cni/{plugin['type']}", **variables)
            self._calls.setdefault(name, []).append((call, variables))
        assert result is not None
        addresses = [entry["address"].partition("/")[0] for entry in result["ips"]]
        if is_reported:  # kubelet does that after the postStart hooks
            self.api.put(key, status={"phase": "Running", "podIPs": [{"ip": ip} for ip in addresses]})
        return sandbox, addresses[0]

    def remove_sandbox(self, name: str) -> None:
        """The Pod object stays as it is."""
        for call, variables in reversed(self._calls.pop(name)):
            self.cni("DEL", call, f"/usr/lib/cni/{call['type']}", **variables)

    def delete_pod(self, name: str) -> None:
        self.remove_sandbox(name)
        self.api.put(("pods", "default", name), status={"phase": "Succeeded"})


def start_nodes(lab: Lab, api: ApiServer, count: int, *arguments: str) -> list[SmallNode]:
    nodes = [lab.host(f"n{number + 1}", kind=SmallNode) for number in range(count)]
    for node in nodes:
        node.register(api)
    for node in nodes:
        node.begin_as_node(*arguments)
    for node in nodes:
        node.wait_ready()
        wait_until(node.passes_readiness_probe, 60, f"{node.short} is ready")
    return nodes
