"""A scripted API server with the objects of a large cluster. A real one would need minutes to create them.

It prints its port, and sends each line of its standard input to the watch of the pods. Like the real server,
it pages and compresses lists.
"""

import gzip
import json
import queue
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address
from random import Random
from typing import Any
from urllib.parse import parse_qsl

from tulle.networks.ipv6 import with_prefix

PODS, POLICIES, NAMESPACES, NODES = 5000, 500, 50, 46
"""Each node has about 110 pods, the default limit of kubelet."""
FIRST_ADDRESS = IPv4Address("10.32.0.1")
_UNREAD = [{"fieldsV1": {f"f:field{number}": {".": {}, "f:name": {}} for number in range(150)}}]
"""Gives a pod the usual size of about 6 KB."""

Json = dict[str, Any]


def pod(number: int, application: int, node: int) -> Json:
    address = FIRST_ADDRESS + number
    return {
        "metadata": {
            "name": f"pod{number}",
            "namespace": f"ns{application % NAMESPACES}",
            "uid": str(number),
            "labels": {"app": f"app{application}", "tier": f"tier{application % 3}"},
            "resourceVersion": "1",
            "managedFields": _UNREAD,
        },
        "spec": {
            "nodeName": f"n{node}",
            "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}],
        },
        "status": {"podIPs": [{"ip": str(address)}, {"ip": str(with_prefix(address))}]},
    }


def placements() -> list[tuple[int, int, int]]:
    """The arguments of ``pod`` for all pods."""
    rng = Random(1)
    return [(number, rng.randrange(POLICIES), number % NODES) for number in range(PODS)]


def _policy(application: int) -> Json:
    """Its peers: another application, a third of all pods, a whole namespace, and the internet."""
    neighbour = {"podSelector": {"matchLabels": {"app": f"app{(application + NAMESPACES) % POLICIES}"}}}
    tier = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"tier": f"tier{application % 3}"}}}
    namespace = {"namespaceSelector": {"matchLabels": {"name": f"ns{application * 7 % NAMESPACES}"}}}
    internet = {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}
    spec = {
        "podSelector": {"matchLabels": {"app": f"app{application}"}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": [neighbour, tier], "ports": [{"port": "http"}]}],
        "egress": [{"to": [namespace]}, {"to": [internet], "ports": [{"port": 443}]}],
    }
    metadata = {"name": f"app{application}", "namespace": f"ns{application % NAMESPACES}"}
    return {"metadata": metadata, "spec": spec}


def _namespace(number: int) -> Json:
    return {"metadata": {"name": f"ns{number}", "labels": {"name": f"ns{number}"}}}


def main() -> None:
    objects = {
        "pods": [json.dumps(pod(*placement)) for placement in placements()],
        "namespaces": [json.dumps(_namespace(number)) for number in range(NAMESPACES)],
        "networkpolicies": [json.dumps(_policy(number)) for number in range(POLICIES)],
    }
    events: dict[str, queue.Queue[str]] = {resource: queue.Queue() for resource in objects}

    class Handler(BaseHTTPRequestHandler):
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            path, _, query_text = self.path.partition("?")
            resource, query = path.rpartition("/")[2], dict(parse_qsl(query_text))
            self.send_response(200)
            if "watch" in query:
                self.end_headers()
                event = ""
                while '"ERROR"' not in event:
                    event = events[resource].get()
                    self.wfile.write(event.encode())
                return
            start = int(query.get("continue", 0))
            end = start + int(query["limit"])
            metadata = {"resourceVersion": "1", "continue": str(end) if end < len(objects[resource]) else ""}
            page = f'{{"metadata":{json.dumps(metadata)},"items":[{",".join(objects[resource][start:end])}]}}'
            self.send_header("Content-Encoding", "gzip")
            self.end_headers()
            self.wfile.write(gzip.compress(page.encode(), 1))

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    for line in sys.stdin:
        events["pods"].put(line)


if __name__ == "__main__":
    main()
