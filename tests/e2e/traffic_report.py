"""Reads a daemon's traffic counters."""

import json
from typing import Any

from lab import Host


def traffic(host: Host, everywhere: bool = True) -> dict[str, Any]:
    """What the API says of each host, by host name."""
    status, text = host.http("GET", f"/traffic?all={str(everywhere).lower()}")
    assert status == 200, text
    return {one["nickname"]: one for one in json.loads(text)["hosts"]}
