"""The line with which ``tulle status`` warns that the cluster is unauthenticated.

The line is not in the report's list of problems, so it raises no alert in monitoring.
"""

from tulle.report.schema import Report


def openness(report: Report) -> str:
    """The warning, with the command that encrypts the cluster; "" if the cluster is encrypted.

    A host without a public address is warned too, because the internet may reach it through a cloud's 1:1
    NAT.
    """
    router = report.router
    if router.encryption:
        return ""
    where = f"{router.open_at}, " if router.open_at else ""
    return (
        f"Open: the cluster is unauthenticated, so anybody who reaches {where}TCP port {router.port} can"
        " join, and traffic is not encrypted; `tulle cluster encrypt` authenticates and encrypts the cluster"
    )
