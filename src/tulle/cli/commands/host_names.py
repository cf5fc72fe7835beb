"""Shortens the API's labels of hosts to plain host names, for tables."""

from collections import Counter
from typing import Any

from tulle.mesh.peername import label, parse_name


def names_by_label(report: Any) -> dict[str, str]:
    """Maps a label such as ``02:00:00:00:00:01(h1)`` to the host name ``h1``.

    Hosts whose name is empty or not unique are left out, so that callers show their full labels.
    """
    count = Counter(host["NickName"] for host in report["Hosts"])
    unique = (host for host in report["Hosts"] if host["NickName"] and count[host["NickName"]] == 1)
    return {label(parse_name(host["Name"]), host["NickName"]): host["NickName"] for host in unique}
