"""Waits until the cluster has admitted this host, after ``tulle join`` has started its daemon."""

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
"""Give up earlier if all peers have refused this host for this many seconds.

The first refusal is not final, because a new join token needs a moment to reach every host.
"""
_PAUSE = 0.2
_CONNECTED = ("established", "pending")
# The values of ``DialFailure`` that count as a refusal. "itself": the dialled address is this host's own.
_REFUSED = ("rejected", "itself")

UNAUTHENTICATED = (
    "note: the cluster is unauthenticated: any machine that reaches this host can join, and traffic is not"
    " encrypted; `tulle cluster encrypt` changes that"
)


def wait_for_admission(session: Session) -> str:
    """Wait until this host is admitted. Returns "" if it is, and otherwise the reason why not.

    The host is admitted when it is connected and no longer needs its join token: it has stored the cluster's
    password, or it is an ephemeral host and has got a lease instead. In an unauthenticated cluster, a
    connection is enough. After a timeout, a connection is enough too.
    """
    password = Path(session.state_dir, "password")
    started = last_not_refused = time.monotonic()
    show_step("waiting for a host of the cluster to admit this host")
    has_shown_reasons = False
    while True:
        try:
            report = session.client.get_json("report")
        except UserError:  # the daemon may be restarting to apply the cluster's options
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
        has_reasons = any(connection.get("Reason") for connection in connections)
        if has_reasons and not (has_shown_reasons or is_connected):
            show_step(f"{_reasons(connections, router['Port'])}; retrying")
            has_shown_reasons = True
        time.sleep(_PAUSE)


def not_admitted(reason: str) -> UserError:
    return UserError(f"no host has admitted this host, so nothing has changed: {reason}")


def _has_lease(report: Any) -> bool:
    """Whether this host is an ephemeral member with a valid lease. Without one, it would be fenced."""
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
