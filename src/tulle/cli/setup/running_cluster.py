"""Compares what ``init`` or ``join`` asks for with the cluster that the running daemon is already in.

``report`` is the daemon's status report as JSON. In it, "Router" describes this host and its mesh, and a
"Name" is a peer ID. ``shared`` has the command's options, by field; None means not given.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tulle.cli.commands.peers import is_connected_to, refusal_by
from tulle.cli.password_file import read_password
from tulle.cli.service import service
from tulle.cli.session import Session, option_words
from tulle.errors import UserError
from tulle.host.system.paths import path_exists
from tulle.membership.invitation import NEEDS_NEW_HOST, parse_invitation
from tulle.mesh.peer_addresses import parse_target
from tulle.problems import Code


def differing_options(report: Mapping[str, Any], shared: Mapping[str, str | None]) -> list[str]:
    """The given options that have another value in the daemon's report, as words of a command line."""
    from tulle.config.options import is_same

    # A value that is taken from ``shared`` never differs. So the DNS domain is ignored while DNS is off.
    running = {
        "port": str(report["Router"]["Port"]),
        "trusted_subnets": report["Router"]["TrustedSubnets"],
        "ipalloc_range": report["IPAM"]["Range"] if report["IPAM"] else "",
        "dns_domain": report["DNS"]["Domain"] if report["DNS"] else shared.get("dns_domain"),
        "container_ipv6": report.get("ContainerIPv6"),
        "mtu": str(report.get("MTU", "")),
        "ipalloc_init": shared.get("ipalloc_init"),  # it concerns only new hosts
    }
    given = {field: value for field, value in shared.items() if value is not None}
    return option_words(
        {field: value for field, value in given.items() if not is_same(field, value, running[field])}
    )


def how_to_set(session: Session, words: list[str]) -> str:
    """The remedy for ``differing_options``."""
    if service.runs_daemon(session):
        return f"run `tulle set {shlex.join(words)}`, and repeat this command"
    return f"restart the daemon with {shlex.join(words)}, and repeat this command"


def is_in_cluster_of(session: Session, peers: tuple[str, ...]) -> bool:
    """Whether the daemon is connected to one of these peers, or has joined through one that is down now."""
    if not session.client.is_running():
        return False
    if any(is_connected_to(session.client, peer) for peer in peers):
        return True
    # No peer is connected. That must be because the peers are down, and not because this host is refused.
    if any(refusal_by(session.client, peer) for peer in peers):
        return False
    report = session.client.get_json("report")
    if is_expelled(report):
        return False
    router = report["Router"]
    knows_others = any(host["Name"] != router["Name"] for host in (*router["Peers"], *report["Members"]))
    return knows_others and is_any_configured(report, peers)


def is_any_configured(report: Mapping[str, Any], peers: tuple[str, ...]) -> bool:
    """Whether the daemon was told to connect to one of these peers."""
    targets = {parse_target(target).host for target in report["Router"]["Targets"]}
    return any(parse_target(peer).host in targets for peer in peers)


def own_states(report: Mapping[str, Any]) -> set[str]:
    """The membership state of each key that this host has had. ``report/schema.py`` explains the states."""
    return {member["State"] for member in report["Members"] if member["Name"] == report["Router"]["Name"]}


def is_expelled(report: Mapping[str, Any]) -> bool:
    """Whether all keys of this host were revoked, or excluded by the revocation of another host."""
    states = own_states(report)
    return bool(states) and states <= {"revoked", "excluded"}


def require_same_role(session: Session, password: str | None, invitation: str | None) -> None:
    """Raise UserError if this host is ephemeral and the credentials are permanent, or vice versa."""
    if not (password or invitation):
        return
    report = session.client.get_json("report")
    # An ephemeral host that was removed is no longer among the members. Only its fence identifies it.
    is_fenced = any(problem["Code"] == str(Code.HOST_FENCED) for problem in report.get("Problems", ()))
    states_of_ephemeral_hosts = {"ephemeral", "removing"}
    is_ephemeral = is_fenced or bool(own_states(report) & states_of_ephemeral_hosts)
    has_ephemeral_token = bool(invitation and parse_invitation(invitation).is_ephemeral)
    if is_ephemeral != has_ephemeral_token:
        raise UserError(f"this host is {'ephemeral' if is_ephemeral else 'permanent'}, and {NEEDS_NEW_HOST}")


def require_same_cluster(
    session: Session, shared: Mapping[str, str | None], encrypted: bool = True, password: str | None = None
) -> None:
    """For ``--if-needed``: raise UserError unless the daemon runs with these options and this password."""
    report = session.client.get_json("report")
    if encrypted and not report["Router"]["Encryption"]:
        raise UserError("this host is in an unauthenticated cluster; `tulle cluster encrypt` encrypts it")
    if is_expelled(report):
        raise UserError("this host was expelled from its cluster; `tulle status` says how to admit it again")
    file = Path(session.state_dir, "password")
    if password is not None and path_exists(file) and password != read_password(str(file)):
        raise UserError(f"this host is in a cluster with another password, which is in {file}")
    if words := differing_options(report, shared):
        raise UserError(f"this host is in a cluster with other options: {how_to_set(session, words)}")
