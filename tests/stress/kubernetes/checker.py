"""Compares a cluster with its workload: connections, addresses, leaks and ``status``."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from http.client import HTTPException
from ipaddress import ip_address
from random import Random

from lab import Namespace, wait_until
from lab.kubernetes import Node
from lab.reachability import (
    TCP,
    UDP,
    Arrival,
    Observer,
    Probe,
    ProcessNamespace,
    Target,
    addresses_of,
    probes_from,
)
from stress.kubernetes.workload import PATIENCE, Objects, Workload, secondary_addresses
from testlib.pod_matrix import Expectation, Party
from testlib.policy_model import PORTS, Json

FURTHER_PROBES = 400
"""For each client and check: a sample of the probes to all addresses, with all bindings."""
_GATEWAY = ip_address("169.254.53.53")
"""Every node has it."""

Attempt = tuple[Namespace, Probe]


class Violation(Exception):
    """Something that must not happen even for a moment. Unlike an AssertionError, it is not tried again."""


class NotRight(AssertionError):
    """The cluster has not reached its expected state in time."""


class Checker:
    """``before``: the objects before the current step; None if there may be states in between."""

    def __init__(self, workload: Workload, rng: Random, patience: float = PATIENCE) -> None:
        self._patience = patience
        self._workload, self._cluster, self._rng = workload, workload.cluster, rng
        self.before: Objects | None = None
        self.summary = ""

    def wait_until_right(self) -> None:
        def is_right() -> bool:
            try:
                parties = self._parties()
                self._check_pods(parties)
                differences = sorted(self._probe(parties))
                assert not differences, f"{len(differences)} differences, such as {differences[:8]}"
                self._check_nodes(parties)
            except (OSError, HTTPException) as error:  # a daemon or a sandbox restarts
                raise AssertionError(repr(error)) from error
            return True

        try:
            wait_until(is_right, self._patience, "the cluster is right", interval=1)
        except AssertionError as error:
            raise NotRight(error) from None

    def check_forbidden(self) -> None:
        """During a fault, only a Violation is an error."""

        def has_probed() -> bool:
            try:
                self._probe(self._parties())
            except OSError as error:  # a sandbox has just exited
                raise AssertionError(repr(error)) from error
            return True

        wait_until(has_probed, PATIENCE, interval=1)

    def _parties(self) -> list[Party]:
        """The machines that are on, and the pods that have their addresses."""
        outside = self._cluster.outside
        parties = [
            Party.of(node, node.short, node.addresses)._replace(secondary=secondary_addresses(node))
            for node in self._cluster.nodes
        ]
        for key, pod in self._workload.objects.pods.items():
            if pids := self._workload.processes_of(pod):
                place = ProcessNamespace("/".join(key), pids[0])
                own = [found for found in addresses_of(place) if not found.is_group]
                ips = [found.ip for found in own if not found.ip.is_link_local]
                if len(ips) == len(outside.addresses):
                    parties.append(Party.of(place, pod["spec"]["nodeName"], ips, pod))
        self._workload.pod_addresses = [str(ip) for party in parties if party.pod for ip in party.official]
        return [*parties, Party.of(outside, "", outside.addresses)]

    def _probe(self, parties: Sequence[Party]) -> list[str]:
        """The differences from the expectation. Raises Violation."""
        objects = self._workload.objects
        expected = Expectation(parties, objects.policies.values(), objects.namespaces)
        attempts, backends = expected.official_probes(PORTS), {}
        for attempt, servers, is_required in self._service_probes(expected):
            attempts[attempt], backends[attempt] = is_required, servers
        arrivals = self._send(parties, list(attempts))
        self.summary = f"{len(objects.pods)} pods, {len(objects.policies)} policies, {len(arrivals)} arrivals"

        missing = {attempt for attempt, is_required in attempts.items() if is_required}
        missing -= {(arrival.client, arrival.probe) for arrival in arrivals}
        differences = [f"no connection from {client.name} to {probe}" for client, probe in missing]
        formerly = self._former_expectation(parties)
        for arrival in arrivals:
            client, server = expected.parties[arrival.client], expected.parties[arrival.server]
            attempt = arrival.client, arrival.probe
            if not expected.permits(arrival):
                # A node's new address on the pod network reaches the others through the ConfigMap.
                may_be_new = server.is_node and client.node != server.node
                if formerly is not None and not formerly.permits(arrival) and not may_be_new:
                    raise Violation(f"forbidden before and after the step: {arrival}")
                differences.append(f"forbidden: {arrival}")
            elif attempt in backends and arrival.server not in backends[attempt]:
                differences.append(f"not a backend: {arrival}")
            elif client.pod and server.pod and client is not server and not client.has(arrival.seen_as):
                differences.append(f"masqueraded: {arrival}")
        return differences

    def _send(self, parties: Sequence[Party], attempts: Sequence[Attempt]) -> set[Arrival]:
        """Sockets exist only during the call, because they would keep a deleted pod's namespace alive."""
        targets = {
            Target(address.ip, protocol, port)
            for party in parties
            for address in party.addresses
            for protocol in ((UDP,) if address.is_group else (TCP, UDP))
            for port in PORTS
        }
        arrivals: set[Arrival] = set()
        with Observer([party.place for party in parties]) as observer:
            for place in observer.places:
                for port in PORTS:
                    observer.listen(place, port)
            for place in observer.places:
                further = probes_from(place, targets)
                probes = self._rng.sample(further, min(len(further), FURTHER_PROBES))
                probes += [probe for client, probe in attempts if client is place]
                arrivals |= observer.probe(place, probes)
        return arrivals

    def _former_expectation(self, parties: Sequence[Party]) -> Expectation | None:
        """The former policies and labels, with the present pods."""
        if self.before is None:
            return None
        former = {pod["metadata"]["uid"]: pod["metadata"] for pod in self.before.pods.values()}

        def with_former_labels(party: Party) -> Party:
            if party.pod is None or party.pod["metadata"]["uid"] not in former:
                return party
            return party._replace(pod=party.pod | {"metadata": former[party.pod["metadata"]["uid"]]})

        namespaces = self._workload.objects.namespaces | self.before.namespaces
        return Expectation([*map(with_former_labels, parties)], self.before.policies.values(), namespaces)

    def _service_probes(self, expected: Expectation) -> Iterator[tuple[Attempt, set[Namespace], bool]]:
        """Each attempt at a ClusterIP or a NodePort, its possible backends, and whether it must work."""
        parties = list(expected.parties.values())
        outside = expected.parties[self._cluster.outside]

        def judged(
            client: Party, target: Target, backends: dict[Namespace, int], entry: Party | None = None
        ) -> tuple[Attempt, set[Namespace], bool]:
            """An external client counts as the node where it enters, except for the pods of that node."""
            verdicts = []
            for place, port in backends.items():
                server = expected.parties[place]
                source = client if entry is None or entry.node == server.node else entry
                direct = Target(server.official_like(target.ip), target.protocol, port)
                verdicts.append(server is not client and expected.requires(source, server, direct))
            return (client.place, Probe(target)), set(backends), bool(verdicts) and all(verdicts)

        for (namespace, _), spec in self._workload.objects.services.items():
            for port in spec["ports"]:
                protocol, backends = port["protocol"].lower(), _backends(parties, namespace, spec, port)
                for client in (party for party in parties if party.node):
                    for ip in map(ip_address, spec["clusterIPs"]):
                        yield judged(client, Target(ip, protocol, port["port"]), backends)
                for node in (party for party in parties if party.is_node and "nodePort" in port):
                    usable = {
                        place: number
                        for place, number in backends.items()
                        if spec["externalTrafficPolicy"] == "Cluster"
                        or expected.parties[place].node == node.node
                    }
                    for ip in node.official:
                        yield judged(outside, Target(ip, protocol, port["nodePort"]), usable, node)

    def _check_pods(self, parties: Sequence[Party]) -> None:
        listed = {pod["metadata"]["uid"]: pod for pod in self._cluster.api("GET", "/api/v1/pods")["items"]}
        running = {party.pod["metadata"]["uid"]: party for party in parties if party.pod}
        for key, pod in self._workload.objects.pods.items():
            uid = pod["metadata"]["uid"]
            assert uid in running, f"{key} has no addresses"
            status = listed[uid]["status"]
            conditions = {entry["type"]: entry["status"] for entry in status.get("conditions", ())}
            assert conditions.get("Ready") == "True", f"{key} is not ready"
            reported = {ip_address(entry["ip"]) for entry in status["podIPs"]}
            assert reported >= set(running[uid].official), f"{key} does not have {reported}"

    def _check_nodes(self, parties: Sequence[Party]) -> None:
        holders = Counter(
            address.ip
            for party in parties
            for address in party.addresses
            if address.ip in party.official or (address.interface == "tulle" and address.ip.version == 4)
            if not address.is_group and address.ip != _GATEWAY
        )
        assert max(holders.values()) == 1, f"a duplicate address: {holders.most_common(1)}"
        reports = {node: node.report() for node in self._cluster.nodes}
        peers = {report["Router"]["Name"] for report in reports.values()}
        for node, report in reports.items():
            pods = sum(party.pod is not None and party.node == node.short for party in parties)
            assert not report["Warnings"], f"{node.short}: {report['Warnings']}"
            held = report["IPAM"]["ActiveIPs"]
            assert held == pods + 1, f"{node.short} holds {held} addresses for itself and {pods} pods"
            owners = {entry["Peer"] for entry in report["IPAM"]["Entries"]}
            assert owners <= peers, f"{node.short}: the former peers {owners - peers} own addresses"
            assert len(veths := _pod_veths(node)) == pods, f"{node.short} has {veths} for {pods} pods"
            assert node.http("GET", "/ready")[0] == 200, f"{node.short} is not ready"
            for log in node.private("/var/log").glob("pods/kube-system_tulle-*/tulle/*.log"):
                if "Traceback" in log.read_text(errors="replace"):
                    raise Violation(f"a traceback in {log}")


def _backends(parties: Sequence[Party], namespace: str, spec: Json, port: Json) -> dict[Namespace, int]:
    """The pods behind one port of a Service, each with its own port number."""
    found = {}
    for party in parties:
        if party.pod is None or party.pod["metadata"]["namespace"] != namespace:
            continue
        if spec["selector"].items() <= party.pod["metadata"]["labels"].items():
            if isinstance(port["targetPort"], int):
                found[party.place] = port["targetPort"]
            for named in party.pod["spec"]["containers"][0]["ports"]:
                if (named["name"], named["protocol"]) == (port["targetPort"], port["protocol"]):
                    found[party.place] = named["containerPort"]
    return found


def _pod_veths(node: Node) -> list[str]:
    links = json.loads(node.run("ip", "-j", "link", "show", "type", "veth").stdout)
    return [link["ifname"] for link in links if "link_netnsid" in link and link["ifname"] != "eth0"]
