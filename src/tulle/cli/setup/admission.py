"""Waits until the other hosts have admitted a host that has just started."""

import time
from pathlib import Path
from typing import Any

from tulle.cli.progress import show_step
from tulle.cli.session import Session
from tulle.errors import UserError
from tulle.host.system.paths import path_exists

TIMEOUT = 30.0
"""Seconds in which a new host must have a connection."""
REFUSAL_TIMEOUT = 8.0
"""Seconds for which all peers may refuse it. A new join token needs a moment to reach every host."""
_PAUSE = 0.2
_CONNECTED = ("established", "pending")
# "itself": the dialled address is this host's own.
_REFUSED = ("rejected", "itself")

UNAUTHENTICATED = (
    "note: the cluster is unauthenticated: any machine that reaches this host can join, and traffic is not"
    " encrypted; `tulle cluster encrypt` changes that"
)


def wait_for_admission(session: Session) -> str:
    """Wait until this host is connected and has stored the password, so that it needs no join token any more.

    An ephemeral host gets no password, and waits for its lease instead: its time-limited permission to work.
    Returns why no host has admitted it; "" if one has.
    """
    password = Path(session.state_dir, "password")
    started = last_not_refused = time.monotonic()
    show_step("waiting for a host of the cluster to admit this host")
    shown = False
    while True:
        try:
            report = session.client.get_json("report")
        except UserError:  # the daemon restarts if it learns the cluster's options only now
            if time.monotonic() - started > TIMEOUT:
                raise
            time.sleep(_PAUSE)
            continue
        router = report["Router"]
        connections = router["Connections"] or ()
        is_connected = any(connection["State"] in _CONNECTED for connection in connections)
        if is_connected and (path_exists(password) or _has_lease(report) or not router["Encryption"]):
            return ""
        now = time.monotonic()
        if not connections or any(connection.get("Failure") not in _REFUSED for connection in connections):
            last_not_refused = now
        if now - started > TIMEOUT or now - last_not_refused > REFUSAL_TIMEOUT:
            return "" if is_connected else _reasons(connections, router["Port"])
        if not (shown or is_connected) and any(connection.get("Reason") for connection in connections):
            show_step(f"{_reasons(connections, router['Port'])}; retrying")
            shown = True
        time.sleep(_PAUSE)


def not_admitted(reason: str) -> UserError:
    return UserError(f"no host has admitted this host, so nothing has changed: {reason}")


def _has_lease(report: Any) -> bool:
    """Whether this is an ephemeral member that is not fenced: without a lease, its traffic is blocked."""
    own = (member["State"] for member in report["Members"] if member["Name"] == report["Router"]["Name"])
    return "ephemeral" in own and all(problem["Code"] != "host-fenced" for problem in report["Problems"])


def _reasons(connections: Any, port: int) -> str:
    reasons = [
        f"{connection['Address']}: {connection.get('Reason') or 'no response'}" for connection in connections
    ]
    if not any(connection.get("Failure") in _REFUSED for connection in connections):
        reasons.append(check_reachability(port))
    return "; ".join(reasons)


def check_reachability(port: int) -> str:
    """The advice if no peer responds."""
    return f"check the address, that tulle runs there, and that TCP port {port} is open"
