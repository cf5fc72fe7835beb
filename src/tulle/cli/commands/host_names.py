"""How tables call the hosts."""

from collections import Counter
from typing import Any


def names_by_label(report: Any) -> dict[str, str]:
    """The hosts' names by their labels, such as ``02:00:00:00:00:01(h1)``. Duplicates keep their labels."""
    from tulle.report.schema import label

    count = Counter(host["NickName"] for host in report["Hosts"])
    unique = (host for host in report["Hosts"] if host["NickName"] and count[host["NickName"]] == 1)
    return {label(host["Name"], host["NickName"]): host["NickName"] for host in unique}
