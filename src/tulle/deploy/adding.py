"""Adds one host to this host's cluster, and undoes everything there if that fails.

The steps: install the package, write the peers and a join token to /etc/default/tulle, start the service,
wait until the host is reachable, and remove the token from the file. A host that already runs a daemon of
this cluster is only upgraded; a host of another cluster is refused.

An interruption after any step is safe: the service is enabled only while the file has the token or the state
has the credentials. The undo script disables the service before it removes either.

``caller`` is the source address of the SSH connection, as the new host sees it. ``place`` is a temporary
directory on the new host, with the package and the undo script. In the shell scripts, commands such as
``copy_atomically`` are functions of ``on_host.sh``, and ``$settings`` is /etc/default/tulle.
A ``Survey`` is the new host's state before any change. Its ``version`` is "" if it has no tulle package.
"""

import json
import shlex
import threading
import time
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress

import msgspec

from tulle.api.client import Client
from tulle.config.shared_options import PORT_LIMITS, as_settings
from tulle.config.weave_names import WEAVE_NAMES, names_for_domain
from tulle.deploy.checking import has_checks, run_checks
from tulle.deploy.new_host_problems import new_host_problems
from tulle.deploy.package import Package
from tulle.deploy.ssh import Failed, Lost, Shell
from tulle.deploy.survey import PROGRAM, Survey, check, survey
from tulle.deploy.upgrading import Outcome, ReportStep, package_for, upgrade, wait_for_dpkg
from tulle.deploy.workplace import CLEANUP_TIMEOUT, workplace
from tulle.errors import UserError
from tulle.host.sockets.socket_addresses import is_own_address
from tulle.mesh.config import DEFAULT_PORT
from tulle.mesh.dialing.sites import private_range
from tulle.mesh.peer_addresses import format_address, is_ipv6, listening_addresses, parse_target
from tulle.remedies import allowlist_note
from tulle.report.problems import unconnected
from tulle.report.schema import Report

CONNECT_TIMEOUT = 60.0
"""Seconds to wait until a new host is connected."""
PAUSE = 0.3

_UPGRADES = threading.Lock()
"""Several hosts are added in parallel threads. This lock upgrades existing members one at a time."""


class Cluster:
    """The local side of ``host add``: asks this host's daemon who is connected, and creates the join token
    for the new host. ``cancelled``: the user interrupted the command.
    """

    def __init__(self, client: Client, cancelled: threading.Event) -> None:
        self._client = client
        self._cancelled = cancelled
        self.firewall_note = ""  # set by ``invite``, if this host has an allowlist

    def check(self) -> None:
        """Raise UserError if the user interrupted the command."""
        if self._cancelled.is_set():
            raise UserError("interrupted")

    def knows(self, name: str) -> bool:
        """Whether the host with this peer ID belongs to this cluster, even if it cannot be reached."""
        report = self._client.get_json("report")
        owners = (report["IPAM"] or {}).get("Entries", ())
        hosts = [*report["Router"]["Peers"], *report["Members"]]
        return name in {*(owner["Peer"] for owner in owners), *(host["Name"] for host in hosts)}

    def reaches(self, name: str) -> bool:
        """Whether a host is connected."""
        router = self._client.get_json("report")["Router"]
        return name == router["Name"] or any(route["Dest"] == name for route in router["UnicastRoutes"])

    def wait_for(self, name: str) -> bool:
        """Wait until a host is connected. Returns False after CONNECT_TIMEOUT seconds."""
        deadline = time.monotonic() + CONNECT_TIMEOUT
        while not self.reaches(name):
            if time.monotonic() > deadline:
                return False
            self.check()
            time.sleep(PAUSE)
        return True

    def address(self, caller: str) -> str:
        """The address at which another host reaches this host; "" if that is not known."""
        # Behind a jump host, ``caller`` is the jump host's address.
        if not caller or not is_own_address(caller):
            return ""
        report = self._client.get_json("report")
        listening = listening_addresses(report.get("ListenHost"), [caller])
        if not listening:
            return ""
        port = report["Router"]["Port"]
        return listening[0] if port == DEFAULT_PORT else format_address((listening[0], port))

    def how_to_join(self, caller: str) -> str:
        """How to move a host from another cluster to this cluster."""
        address = self.address(caller) or "HOST"
        if not self._client.get_json("report")["Router"]["Encryption"]:
            return f"run `tulle join --unauthenticated {address}` there"
        return f"run `tulle join --invitation TOKEN {address}` there, with a token from `tulle host invite`"

    def invite(self, caller: str, on_failure: ExitStack, kept: Collection[str] = ()) -> dict[str, str | None]:
        """The settings with which a new host joins; None removes a setting.

        This creates a join token, and adds its cancellation to ``on_failure``. ``kept``: the flags for which
        the new host keeps its own values.
        """
        # ``or_open``: an unauthenticated cluster returns an empty token instead of an error.
        response = self._client.post("invite", body={"hours": 1, "or_open": True})
        if response.get("id"):
            on_failure.callback(self._cancel_token, response["id"])
        if rule := response.get("firewall_rule"):
            self.firewall_note = allowlist_note(rule)
        peers = response["peers"]
        if own := self.address(caller):
            peers = [own, *(target for target in peers if _may_reach(own, target))]
        # The options that all hosts of the cluster need. The response alternates flags and values.
        options = dict(zip(response["options"][::2], response["options"][1::2], strict=True))
        # The defaults, which ``kept`` overrides: Weave Net's names for the bridge and the like, if the
        # cluster has migrated from it, and further options that a new host inherits from its cluster.
        weave_names = names_for_domain(options.get("--dns-domain"))
        defaults = {f"--{field.replace('_', '-')}": name for field, name in weave_names.items()}
        defaults |= response.get("inherited", {})
        options |= {flag: text for flag, text in defaults.items() if flag not in kept}
        return {
            "TULLE_PEERS": " ".join(dict.fromkeys(peers)),
            "TULLE_INVITATION": response["invitation"] or None,
            "TULLE_UNAUTHENTICATED": None if response["invitation"] else "1",
            "TULLE_PASSWORD": None,
            "TULLE_PASSWORD_FILE": None,
            **as_settings(options),
        }

    def _cancel_token(self, token_id: str) -> None:
        with suppress(UserError):  # it has been used, or it expires within the hour
            self._client.request("DELETE", ["join-tokens", token_id])


def _may_reach(target: str, other: str) -> bool:
    """Whether a new host that reaches the address ``target`` can probably reach the address ``other`` too.

    The host may have only IPv4 or only IPv6, or be outside of a private network. Omitting an address is
    harmless, because the host discovers it later.
    """
    first, second = parse_target(target), parse_target(other)
    if not second.is_literal:
        return True
    is_same_family = is_ipv6(first.host) == is_ipv6(second.host)
    # ``other`` must be public (None), or in the same private range as ``target``.
    return is_same_family and private_range(second.host) in (None, private_range(first.host))


def add(shell: Shell, package: Package, cluster: Cluster, report_step: ReportStep) -> Outcome:
    """Add a host to the cluster, and return what was done. Raises UserError."""
    host = survey(shell)
    if host.has_daemon:
        return _update(shell, package, cluster, host, report_step)
    package = package.for_host(host.machine, host.format)
    check(host, package)  # that the package can work there
    cluster.check()  # that the user has not interrupted
    with workplace(shell, _undo_script(host)) as place:
        shell.run(f"copy_atomically $settings {place}/settings")
        try:
            text = _join(shell, package, cluster, host, place, report_step)
        except Exception as error:
            raise UserError(f"{error}. {_undone(shell, place, host)}") from None
    problems = new_host_problems(lambda: json.loads(shell.run("tulle report")))
    return Outcome(text, modified=True, problems=tuple(problems))


def _undo_script(host: Survey) -> str:
    """The script that restores a host to its surveyed state."""
    if not (host.version or host.has_state or host.has_settings):
        return "remove_package"  # with the settings and the state; ``remove_program`` leaves those
    steps = [] if host.has_state else ["remove_state"]
    steps += [
        "disable_service",
        "copy_atomically $place/settings $settings" if host.has_settings else "rm -f $settings",
        "restore_package $place" if host.version else "remove_program",
    ]
    if host.version and host.is_enabled:
        steps.append("systemctl enable --quiet tulle.service")
    return "\n".join(steps)


def _join(
    shell: Shell, package: Package, cluster: Cluster, host: Survey, place: str, report_step: ReportStep
) -> str:
    """Install the package, start the service with a join token, and wait. Returns the line for the user."""
    if host.version != package.version:
        report_step("receives the package")
        shell.put(package.file(), f"{place}/new.{package.format}")
        wait_for_dpkg(shell, report_step, cluster.check)
        cluster.check()
        report_step("installs it")
        shell.run(f"keep_package {place}; install_package {place}/new.{package.format}")
    for line in shell.run("missing_features").splitlines():
        report_step(line)
    cluster.check()
    report_step("starts, and connects")
    own_flags = _own_flags(shell) if host.has_settings else ()
    with ExitStack() as on_failure:
        _change_settings(shell, cluster.invite(host.caller, on_failure, own_flags))
        if cluster.firewall_note:
            report_step(cluster.firewall_note)
        shell.run("/usr/bin/tulle up >/dev/null")
        report = json.loads(shell.run("tulle report"))
        if not cluster.wait_for(report["Router"]["Name"]):
            raise UserError(_why_not_connected(shell))
        on_failure.pop_all()
    # Only the first start needs these.
    _change_settings(shell, {"TULLE_INVITATION": None, "TULLE_UNAUTHENTICATED": None})
    return f"connected, as {report['Router']['NickName']}"


def _own_flags(shell: Shell) -> list[str]:
    """The flags in the new host's settings that take precedence over the cluster's values.

    They are its names for the bridge and the like, and its limits of published ports, which may be narrower.
    """
    fields = (*PORT_LIMITS, *WEAVE_NAMES)
    options = json.loads(shell.run("/usr/bin/tulle set --json"))["options"]
    return [flag for flag in options if flag.removeprefix("--").replace("-", "_") in fields]


def _change_settings(shell: Shell, settings: Mapping[str, str | None]) -> None:
    shell.run(f"change_settings <<'END'\n{json.dumps(settings)}\nEND")


def _update(
    shell: Shell, package: Package, cluster: Cluster, host: Survey, report_step: ReportStep
) -> Outcome:
    """Update a host on which a daemon is already running."""
    if host.report is None:
        raise UserError("a daemon runs there in a container: remove that first, or leave it as it is")
    if not cluster.knows(host.name):
        advice = cluster.how_to_join(host.caller)
        raise UserError(f"it belongs to another cluster. To move it with its containers, {advice}")
    if not cluster.wait_for(host.name):
        raise UserError("it belongs to this cluster, but is not connected; `tulle status` there says why")
    if host.program != PROGRAM:  # it was not installed from the package, so it cannot be upgraded
        return Outcome("connected already", modified=False)
    with _UPGRADES:
        cluster.check()
        # A newer package may bring upgrade checks, which find out whether it would change who has access.
        if has_checks(package, host) and run_checks(shell, package_for(host, package), host).findings:
            raise UserError(
                f"it is connected already, but its upgrade would change who has access; `tulle host upgrade"
                f" --check {shlex.quote(shell.name)}` shows how"
            )
        done = upgrade(shell, package, host, report_step)
    return done._replace(text=f"connected already; {done.text}" if done.text else "connected already")


def _undone(shell: Shell, place: str, before: Survey) -> str:
    """Undo the installation, and say what the host has now."""
    try:
        version = shell.run(f"sh {place}/undo >/dev/null; installed_version").strip()
    except Lost:
        return (
            f"It is unreachable now, and undoes everything by itself within {CLEANUP_TIMEOUT // 60} minutes,"
            " unless it is connected by then"
        )
    except Failed as error:
        return f"Not everything could be undone there: {error}"
    if version != before.version:
        return (
            f"The service is stopped there, but the package was not restored: it has {version or 'none'}"
            f" instead of {before.version or 'none'}"
        )
    return "Everything was undone there"


def _why_not_connected(shell: Shell) -> str:
    """Why a new host is not connected, by its own report."""
    report = msgspec.json.decode(shell.run("tulle report"), type=Report)
    reasons = unconnected(report) or "no other host responds"
    return f"it is still not connected after a minute ({reasons}); TCP port {report.router.port} must be open"
