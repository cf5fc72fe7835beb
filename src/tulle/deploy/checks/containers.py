"""Checks which clients would lose access to this host's containers, because labels are read more strictly.

This code belongs to the new release, and runs before the upgrade. "Now" and "the daemon" refer to the
previous release, which a ``RunningHost`` describes. Its ``containers`` are all stored containers, even
stopped ones, and ``attached`` has the daemon's report about each container that is connected now.

A decision has a ``problem`` if the container's rules cannot apply as written, for example because the label's
key is misspelt.
"""

from collections.abc import Iterator

import msgspec

from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.features.policy.effective_rules import (
    OPEN,
    Access,
    Decision,
    decide,
    for_sidecar,
    has_own_rules,
    may_restrict,
)
from tulle.features.policy.store import PolicyStore
from tulle.networks.container_reference import RuntimeId
from tulle.resources.port_forms import LABEL as PUBLISH

_EXEMPTIONS = {
    "outside its Compose project": (
        "it would allow only the containers of its own project",
        "give the other containers a name of their own, allow that name, and recreate the container",
    ),
    "is refused for new containers": (
        "the container would publish no port",
        "correct the label, and recreate the container",
    ),
    "it is from before version 0.16": (
        "Traefik would lose these sites",
        "give Traefik the label tulle.constraints, with all sites that it must serve, and recreate it",
    ),
    "was dropped by Podman if": (
        "its containers would not start again",
        "add the label tulle.closed to the network, and recreate the project",
    ),
}
"""0.16 exempts the containers that are older than itself from some of its rules, and reports each exemption.
For a phrase in each report, this has the effect of ending the exemption, and the remedy. The reports have no
problem code, but the text of a released version cannot change."""


def effective_rules(host: RunningHost) -> Iterator[tuple[ContainerInfo, Decision]]:
    """The connected containers, each with the allow rules that this release would give it."""
    stored = PolicyStore(host.records, keep=lambda _: None)
    # The sidecars with the label tulle.allow, by the container whose network namespace they use.
    sidecars = {each.network_of: each for each in host.containers.values() if has_own_rules(each.labels)}
    for ident, row in host.attached.items():
        container = host.containers.get(ident) or ContainerInfo(
            id=RuntimeId(ident), runtime=Runtime.DOCKER, name=row.name
        )
        decision = decide(stored.get(ident), requested=None, labels=container.labels, default_deny=False)
        if decision == OPEN and ident in sidecars:
            decision = for_sidecar(sidecars[ident].shown)
        yield container, decision


def narrower_rules(host: RunningHost) -> Iterator[Finding]:
    """Compares each container's new rules with the rules that the daemon enforces now."""
    for container, decision in effective_rules(host):
        enforced = host.attached[container.id].allow  # None: it accepts everything
        accepts_nothing = enforced == []  # so it cannot lose a client
        if decision.access is not Access.BY_RULES or accepts_nothing:
            continue
        # Two changes are reported: an open container gets rules, or its rules cannot apply as written.
        if enforced is None or decision.problem is not None:
            now = "all connections" if enforced is None else ", ".join(enforced)
            reason, remedy = decision.problem or (
                f"allow only {', '.join(map(str, decision.rules)) or 'nobody'}",
                "add its other clients to the label tulle.allow, and recreate the container",
            )
            yield Finding(f"{container.shown} accepts {now} now, but its rules would {reason}", remedy)


def stopped_containers(host: RunningHost) -> Iterator[Finding]:
    """Finds the stopped containers whose label this release does not apply as written.

    The daemon enforces no rules for them now, so there is nothing to compare the new rules with.
    """
    stored = PolicyStore(host.records, keep=lambda _: None)
    for container in host.containers.values():
        policy = stored.get(container.id)
        problem = decide(policy, requested=None, labels=container.labels, default_deny=False).problem
        if problem is not None and container.id not in host.attached and container.networks:
            loss = f"if {container.shown} is connected again, its rules would {problem.reason}"
            yield Finding(loss, problem.remedy)


def exempt_containers(host: RunningHost) -> Iterator[Finding]:
    """Finds the containers that are older than 0.16, and rely on the behaviour of 0.15, which now ends."""
    for problem in host.problems("policy-bypassed"):
        yield Finding(
            f"{problem.facts}; these ports would refuse external clients",
            "allow them with `outside:PORT` in the label tulle.allow, and recreate the container",
        )
    for setting in host.report.unapplied:
        for words, (effect, remedy) in _EXEMPTIONS.items():
            if words in setting.reason:
                yield Finding(f"{setting.subject} {setting.reason}; {effect}", remedy)
    if any(PUBLISH in container.labels.own for container in _from_before_0_16(host)):
        for problem in host.problems("port-conflict"):
            yield Finding(f"{problem.facts}; a container that waits would not start again", problem.remedy)


def exempt_without_ebpf(host: RunningHost) -> Iterator[Finding]:
    """Finds the containers from before 0.16 that would no longer start on a host without eBPF.

    0.16 still starts them there, although they then bypass their allow rules and the internet gateway.
    """
    if host.report.router.data_path == "kernel":
        return
    stored, gateways = PolicyStore(host.records, keep=lambda _: None), host.get("gateways")["gateways"]
    has_gateway = any(row["subnet"] == "internet" and not row["network"] for row in gateways)
    for container in _from_before_0_16(host):
        has_rules = may_restrict(container.labels) or stored.get(container.id).text is not None
        if has_rules or (has_gateway and container.id in host.attached):
            setting = "its allow rules" if has_rules else "the internet gateway"
            yield Finding(
                f"{container.shown} would not start again, because this host needs eBPF for {setting}",
                f"run it on a host with eBPF, or remove {setting}",
            )


def _from_before_0_16(host: RunningHost) -> list[ContainerInfo]:
    """The containers that 0.16 has recorded as older than itself, and so exempts from some rules."""
    exempt = msgspec.json.decode(host.stored("daemon", "containers-before-0.16") or b"[]", type=set[str])
    return [container for container in host.containers.values() if container.id in exempt]
