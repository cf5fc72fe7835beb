"""Runs the upgrade checks on one host."""

from tulle import __version__
from tulle.deploy.checks import cluster, containers, data, firewall, other_networks, traefik
from tulle.deploy.checks.results import CheckResult, Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.errors import UserError
from tulle.mesh.releases import OLDEST_PEER_NAME, is_too_old, release_of

CHECKS = (
    cluster.not_set_up,
    firewall.removed_switch,
    firewall.allowlists,
    firewall.published_ports,
    containers.exempt_containers,
    containers.exempt_without_ebpf,
    containers.narrower_rules,
    containers.stopped_containers,
    other_networks.other_networks,
    traefik.admitted_labels,
    cluster.failing_gateways,
    cluster.unreserved_names,
    data.data_on_several_hosts,
)


def check_host(host: RunningHost) -> CheckResult:
    """Raises UserError if something cannot be read: an incomplete check must not pass."""
    report, release = host.report, release_of(__version__)
    findings: list[Finding] = []
    if is_too_old(report.version):
        loss = f"it runs {report.version}, from which {__version__} cannot take over"
        findings.append(Finding(loss, f"install {OLDEST_PEER_NAME} first"))
    elif release_of(report.version) < release:
        if not host.records:
            raise UserError("the daemon's state cannot be read; if it is elsewhere, add --state-dir")
        try:
            findings += (finding for check in CHECKS for finding in check(host))
        except OSError as error:
            raise UserError(f"the host cannot be inspected: {error}") from None
    outdated = {
        other.name: other.nick_name or other.name
        for other in report.hosts
        if other.role != "expelled" and other.state != "left" and release_of(other.version) < release
    }
    return CheckResult(report.router.name, outdated, list(dict.fromkeys(findings)))
