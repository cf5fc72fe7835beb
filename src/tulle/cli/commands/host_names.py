"""How tables call the hosts."""

from collections import Counter
from typing import Any

from tulle.mesh.peername import label, parse_name


def names_by_label(report: Any) -> dict[str, str]:
    """The hosts' names by their labels, such as ``02:00:00:00:00:01(h1)``. Duplicates keep their labels."""
    count = Counter(host["NickName"] for host in report["Hosts"])
    unique = (host for host in report["Hosts"] if host["NickName"] and count[host["NickName"]] == 1)
    return {label(parse_name(host["Name"]), host["NickName"]): host["NickName"] for host in unique}
