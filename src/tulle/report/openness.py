"""Says that strangers may reach an open network. This is no problem for monitoring."""

from tulle.report.schema import Report


def openness(report: Report) -> str:
    """One line with the command that closes the network; "" if it is closed, or has no public address."""
    if not report.router.open_at:
        return ""
    return (
        f"Open: unless a firewall prevents it, anybody can join at {report.router.open_at}, TCP port"
        f" {report.router.port}, and traffic is not encrypted; `tulle cluster encrypt` authenticates and"
        " encrypts the cluster"
    )
