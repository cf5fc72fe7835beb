"""Warns that an unauthenticated cluster may be reachable from the internet. Monitoring does not treat this as
a problem."""

from tulle.report.schema import Report


def openness(report: Report) -> str:
    """One line with the command that encrypts the cluster; "" if it is encrypted or has no public address."""
    if not report.router.open_at:
        return ""
    return (
        f"Open: unless a firewall prevents it, anybody can join at {report.router.open_at}, TCP port"
        f" {report.router.port}, and traffic is not encrypted; `tulle cluster encrypt` authenticates and"
        " encrypts the cluster"
    )
