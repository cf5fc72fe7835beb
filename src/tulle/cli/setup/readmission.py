"""The case of ``join`` in which this host's own cluster refuses it, and must admit it again.

For example, ``host revoke`` may have expelled this host together with the host that admitted it. The service
restarts once with the new credentials. The host keeps its key, its addresses and its containers.

``peers`` are the addresses of the hosts to join. In the daemon's report, "Name" is a peer ID, and "Router" is
this host.
"""

import time

from tulle.cli.commands.peers import is_connected_to, refusal_by
from tulle.cli.interruptions import interruptible
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.forgotten_peers import connect_forgotten
from tulle.cli.session import Session
from tulle.cli.setup.admission import TIMEOUT
from tulle.cli.setup.running_cluster import is_any_configured, own_states
from tulle.errors import UserError
from tulle.membership.invitation import parse_invitation
from tulle.mesh.peername import format_name
from tulle.problems import Code

_PAUSE = 0.2


def is_refused_by_own_cluster(session: Session, peers: tuple[str, ...], invitation: str | None) -> bool:
    """Whether these peers belong to this host's cluster, and no longer accept this host.

    False if the join token (``invitation``) was created by a host that is not a known member. The token may
    then be from another cluster, and the members of the two clusters must not be merged.
    """
    report = session.client.get_json("report")
    others = {member["Name"] for member in report["Members"]} - {report["Router"]["Name"]}
    if not others or (invitation and format_name(parse_invitation(invitation).inviter) not in others):
        return False
    # This host may not have dialled these peers yet, so there may be no refusal. Its own knowledge that it
    # was expelled is then enough, if the token or the targets show that the peers are in its cluster.
    is_own_cluster = bool(invitation) or is_any_configured(report, peers)
    is_refused = bool(_refusal(session, peers) or (is_own_cluster and _expulsion(session)))
    return is_refused and not _is_connected(session, peers)


def require_usable_key(session: Session) -> None:
    """Raise UserError if this host's key is revoked. Its daemon would not even present a join token."""
    states_of_own_keys = own_states(session.client.get_json("report"))  # of each key that this host has had
    if states_of_own_keys == {"revoked"} and (reason := _expulsion(session)):
        raise UserError(reason)


def readmit(session: Session, peers: tuple[str, ...], password: str | None, invitation: str | None) -> None:
    """Restart the service with the credentials, and wait until a peer admits this host. Raises UserError."""
    if not service.runs_daemon(session):  # the systemd service does not run it, so the user must restart it
        reason = _refusal(session, peers) or "it was expelled"
        raise UserError(
            f"the cluster refuses this host ({reason}); restart the daemon with the join"
            " token in --invitation, or with the current password in --password-file"
        )
    before = service_settings.variables()
    # None removes a variable from the service's settings.
    credentials = {"TULLE_INVITATION": invitation, "TULLE_PASSWORD": password, "TULLE_PASSWORD_FILE": None}
    with interruptible():
        service_settings.change_settings({**credentials, "TULLE_PEERS": " ".join(peers)})
        try:
            systemctl.restart()
            connect_forgotten(session.client, peers)  # a restart alone does not undo ``host forget``
            _wait_until_connected(session, peers)
        except BaseException:
            service_settings.restore_settings(before)
            systemctl.restart()
            raise
    # The cluster accepts this host's key again, so remove the credentials.
    service_settings.change_settings(dict.fromkeys(credentials))


def _wait_until_connected(session: Session, peers: tuple[str, ...]) -> None:
    """Wait for a connection to one of these peers. Another host proves nothing: it may be expelled too."""
    deadline, reason = time.monotonic() + TIMEOUT, "no response"
    while not _is_connected(session, peers):
        reason = _refusal(session, peers) or reason
        if time.monotonic() > deadline:
            raise UserError(f"no host has admitted this host again, so nothing has changed: {reason}")
        time.sleep(_PAUSE)


def _is_connected(session: Session, peers: tuple[str, ...]) -> bool:
    return any(is_connected_to(session.client, peer) for peer in peers)


def _refusal(session: Session, peers: tuple[str, ...]) -> str:
    """Why one of these peers refuses this host; "" if none has."""
    return next(filter(None, (refusal_by(session.client, peer) for peer in peers)), "")


def _expulsion(session: Session) -> str:
    """Why this host is not a member; "" if it is one, or does not know yet."""
    problems = session.client.get_json("report").get("Problems", ())
    return next((problem["Text"] for problem in problems if problem["Code"] == str(Code.NOT_A_MEMBER)), "")
