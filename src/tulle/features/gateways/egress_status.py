"""Reports on the egress gateways, for ``tulle gateway ls`` and ``tulle status``.

A gateway has a list of hosts. Its packets leave through one of them, the *active host*, which
``EgressGateways`` chooses by their ``Health``.
"""

import msgspec

from tulle.control_characters import shell_word
from tulle.features.gateways.earlier_routes import EarlierRoutes
from tulle.features.gateways.egress import EgressGateways
from tulle.features.gateways.failover import Health
from tulle.features.gateways.hosts import GatewayHosts
from tulle.features.gateways.remedies import add_command, subnet_argument
from tulle.mesh.peername import PeerName, format_name
from tulle.node.node import Node
from tulle.problems import Code, Problem
from tulle.resources.channel import Gateway
from tulle.resources.egress import INTERNET, shown


class GatewayReport(msgspec.Struct, frozen=True):
    """A gateway, for the HTTP API. ``through``: the active host; "" if none is reachable.

    ``problems``: what is wrong with each host. ``problem``: why the gateway is not in effect, and the remedy.
    """

    subnet: str
    network: str
    hosts: list[str]
    check: str
    through: str
    problems: dict[str, str]
    problem: str = ""


class EgressStatus:
    def __init__(
        self, node: Node, hosts: GatewayHosts, egress: EgressGateways, earlier: EarlierRoutes
    ) -> None:
        self._node, self._hosts = node, hosts
        self._egress, self._earlier = egress, earlier

    def reports(self) -> list[GatewayReport]:
        """The gateways whose active host has been chosen, for the HTTP API."""
        self._hosts.update()
        return list(map(self._report, self._egress.choices))

    def _report(self, gateway: Gateway) -> GatewayReport:
        name, hosts = self._hosts.name, list(map(PeerName, gateway.hosts))
        through = self._egress.choices[gateway].through
        return GatewayReport(
            subnet="internet" if gateway.subnet == INTERNET else gateway.prefix,
            network=gateway.network,
            hosts=list(map(name, hosts)),
            check=gateway.check,
            through=through,
            problems={
                name(host): problem for host in hosts if (problem := self._host_problem(gateway, host))
            },
            problem=self._network_problem(gateway)
            or self._write_problem()
            or ("" if through else f"no host is left; {self._remedy(gateway)}"),
        )

    def _write_problem(self) -> str:
        error = self._egress.write_error
        if not error:
            return ""
        return f"the kernel refused the routes to egress gateways ({error}); tulle keeps trying"

    def _host_problem(self, gateway: Gateway, host: PeerName) -> str:
        if self._hosts.has_left(host):
            command = add_command(gateway, gateway.network)
            return f"it has left the cluster, so repeat `{command}` with the current hosts"
        if self._hosts.is_able(host) is False:
            return "it has no eBPF"
        return {
            Health.WORKS: "",
            Health.DRAINED: "it is drained",
            Health.SILENT: self._egress.check_error(gateway, host),
            Health.CHECK_FAILS: self._egress.check_error(gateway, host),
            Health.UNREACHABLE: "it cannot be reached",
        }[self._egress.health(gateway, host)]

    def _network_problem(self, gateway: Gateway) -> str:
        if self._egress.networks_of(gateway):
            return ""
        return (
            f"there is no network {gateway.network}, or it is internal or has a router of its own; create it,"
            f" or run `tulle gateway rm {subnet_argument(gateway.subnet)} --network"
            f" {shell_word(gateway.network)}`"
        )

    def problems(self) -> list[Problem]:
        """The gateways that are not in effect, or use a standby host: a line for each."""
        found = []
        for gateway, report in zip(self._egress.choices, self.reports(), strict=True):
            if problem := self._network_problem(gateway):
                facts = f"the gateway to {shown(gateway.subnet)} has no effect: {problem}"
                found.append(Problem(Code.GATEWAY_UNAPPLIED, facts))
            elif report.problems or not report.through:
                found.append(self._failover_problem(gateway, report))
        if refusal := self._write_problem():
            found.append(Problem(Code.GATEWAY_UNAPPLIED, refusal))
        return [*found, *self._conflicts(), *self._routes_without_setting()]

    def _failover_problem(self, gateway: Gateway, report: GatewayReport) -> Problem:
        reasons = "; ".join(f"{host}: {problem}" for host, problem in report.problems.items())
        affected = [host for host in map(PeerName, gateway.hosts) if self._host_problem(gateway, host)]
        hosts = tuple(map(format_name, affected))
        if not report.through:
            facts = f"packets {gateway.traffic} are dropped, as no gateway is left ({reasons})"
            return Problem(Code.GATEWAY_DOWN, facts, self._remedy(gateway), hosts, topic=gateway.traffic)
        is_planned = all(self._egress.health(gateway, host) is Health.DRAINED for host in affected)
        code = Code.GATEWAY_DRAINED if is_planned else Code.GATEWAY_DEGRADED
        facts = f"packets {gateway.traffic} leave through {report.through} ({reasons})"
        return Problem(code, facts, hosts=hosts, topic=f"{gateway.traffic} {report.through}")

    def _remedy(self, gateway: Gateway) -> str:
        command = add_command(gateway, gateway.network)
        if all(self._hosts.has_left(PeerName(host)) for host in gateway.hosts):
            return f"set other hosts with `{command}`"
        if all(self._egress.health(gateway, PeerName(host)) is Health.UNREACHABLE for host in gateway.hosts):
            return f"bring one of its hosts back, or set others with `{command}`"
        if gateway.check:
            return f"restore the path to {gateway.check}, or repeat `{command}` with another --check"
        return f"restore the route on one of its hosts, or set others with `{command}`"

    def _conflicts(self) -> list[Problem]:
        """A problem for each setting that is ignored, because another applies to the same traffic."""
        in_effect = set(self._egress.all())
        return [
            Problem(
                Code.GATEWAY_UNAPPLIED,
                f"the gateway for packets {gateway.traffic} was set twice during a partition, and"
                f" {', '.join(self._hosts.name(PeerName(host)) for host in gateway.hosts)} lost",
                "set it again",
            )
            for gateway in self._node.settings.of_kind(Gateway)
            if gateway not in in_effect
        ]

    def _routes_without_setting(self) -> list[Problem]:
        return [
            Problem(
                Code.GATEWAY_UNAPPLIED,
                f"packets to {shown(subnet)} use a gateway that this host's database lacks, until another"
                " host sends the settings",
                f"set it again, or run `tulle gateway rm {subnet_argument(subnet)}`",
            )
            for subnet in dict.fromkeys(destination.prefix for destination in self._earlier.remote())
        ]
