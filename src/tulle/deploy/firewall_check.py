"""Before an upgrade from version 0.11 or earlier, prints the firewall rule that would then cut this host off.

Those versions accept other hosts ahead of the administrator's explicit rules, such as `ufw deny from any`;
later versions obey such rules. The old version runs the upgrade, so the check is in the new package's
``preinst``, which pipes the running daemon's report to this module. The new files are not unpacked yet: the
module runs from a zip archive that has only its top-level imports, and no data files.
"""

import json
import re
import sys
from typing import Any

from tulle.host.firewall.foreign.blocked_traffic import Obstacles
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.mesh.peer_addresses import split_port

_RESPECTS_EXPLICIT_RULES = [0, 12]


def obstacle(report: dict[str, Any]) -> str:
    """The rule that would block the connected hosts, as one line; "" if there is none. Blocking. Raises
    OSError.
    """
    router = report["Router"]
    peers = [
        split_port(link["Address"])[0] for link in router["Connections"] if link["State"] == "established"
    ]
    version = [int(number) for number in re.findall(r"\d+", report["Version"])]
    if not peers or version >= _RESPECTS_EXPLICIT_RULES:
        return ""
    firewalls = OtherFirewalls("tulle")
    firewalls.read()
    # The chains of other firewalls in which the running version has rules of its own.
    overridden = {str(plan) for plan in firewalls.changes(None)}
    for traffic, found in Obstacles(firewalls.tables).between_hosts(router["Port"], peers):
        if found.chain in overridden:
            return f"{found.rule} would block {traffic}"
    return ""


if __name__ == "__main__":
    print(obstacle(json.load(sys.stdin)))
