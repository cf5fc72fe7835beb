"""The commands ``host add`` and ``host upgrade``, which install tulle on other hosts over SSH.

``tulle.deploy`` does the work on each host, through a ``Shell``. ``add`` handles its hosts concurrently.
``upgrade`` checks all hosts first, and then upgrades one at a time.
"""

import re
import signal
import tempfile
import threading
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from tulle.cli.session import Session, inform, json_option, note, pass_session, say, say_result
from tulle.errors import UserError

if TYPE_CHECKING:
    from tulle.cli.commands.upgrade_checks import Findings
    from tulle.deploy.package import Package
    from tulle.deploy.ssh import Shell
    from tulle.deploy.upgrading import Outcome

PACKAGE_SUFFIXES = (".deb", ".rpm")
MAX_CONCURRENT = 16
"""Number of hosts to install on concurrently."""


def _refuse_ssh_options(ctx: click.Context, _param: click.Parameter, value: str | None) -> None:
    if value is not None:
        raise click.UsageError(
            "ssh options belong in ~/.ssh/config; a port can be given as in ssh://root@192.0.2.7:2222",
            ctx,
        )


def _refuse_ports(hosts: Sequence[str]) -> None:
    """Raise UsageError for HOST:PORT, which ``ssh`` would take for a host name."""
    for host in hosts:
        if re.fullmatch(r"[^:\s]*(\[\S+\])?:\d+", host):
            raise click.UsageError(f"ssh accepts a port only in a URL; write ssh://{host}")


_SSH_OPTIONS = click.option(
    *("-p", "-i", "-l", "-o", "-J", "-F", "ssh_option"),
    hidden=True,
    expose_value=False,
    callback=_refuse_ssh_options,
)
"""Hidden options that catch common ``ssh`` options, to tell the user where these belong."""


@click.command()
@_SSH_OPTIONS
@click.option(
    "--package",
    "file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Install this package, instead of the one from which this host was installed. Hosts of another"
    " architecture or package format get their package from the same directory.",
)
@click.argument("hosts", nargs=-1, required=True, metavar="SSH_TARGET...")
@json_option()
@pass_session
def add(session: Session, file: Path | None, hosts: tuple[str, ...], as_json: bool) -> int:
    """Install tulle on more hosts over SSH, and admit them to the cluster.

    Each SSH_TARGET is what you give to `ssh`: root, or a user who may use `sudo`. The new host gets this
    host's version and cluster-wide options, and needs no internet access. If it does not connect, the
    installation is undone.

    A host that is already connected is left alone, or upgraded if its version is older.
    """
    from tulle.deploy.adding import Cluster
    from tulle.deploy.adding import add as add_host

    _refuse_ports(hosts)
    session.client.get("report")  # raises an error if no daemon runs here
    with _package(file) as package, _connected(hosts) as shells:
        cancelled = _catch_signals("what was begun on the hosts is being undone")
        cluster = Cluster(session.client, cancelled)
        with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
            started = {
                pool.submit(add_host, shell, package, cluster, _steps_of(shell)): shell for shell in shells
            }
            results = _Results(hosts, as_json)
            for done in as_completed(started):
                try:
                    results.succeeded(started[done].name, done.result())
                except UserError as error:
                    results.failed(started[done].name, error)
                    note(f"{started[done].name}: {error}")
    results.finish()
    if cancelled.is_set():
        raise click.Abort
    return 0 if results.all_succeeded else 1


@click.command()
@_SSH_OPTIONS
@click.option("--check", is_flag=True, help="Only list who would lose access; exit with 1 if anybody would.")
@click.option("--force", is_flag=True, help="Upgrade even if hosts or clients lose access.")
@click.argument("targets", nargs=-1, metavar="[FILE] [SSH_TARGET...]")
@json_option()
@pass_session
def upgrade(session: Session, targets: tuple[str, ...], check: bool, force: bool, as_json: bool) -> int:
    """Install another version, one host after the other. Containers stay connected.

    FILE is a package, which is installed on this host first. Without it, the others get this host's version.
    Each SSH_TARGET is written as for `host add`.

    First, the checks of the new version run on all these hosts. If a host or a client would lose access, the
    command lists them with the remedies, and changes nothing. `--check` without arguments runs the checks of
    this executable against this host's daemon.

    The command waits until each host has reconnected. It stops at the first host that does not, and says how
    to roll that host back.
    """
    from tulle.cli.commands.upgrade_checks import as_text, check_hosts, check_this_host
    from tulle.deploy.ssh import Shell
    from tulle.deploy.survey import survey
    from tulle.deploy.upgrading import upgrade as upgrade_host

    if check and force:
        raise click.UsageError("specify either --check or --force, not both")
    if not targets:
        if not check:
            raise click.UsageError("specify a package, the SSH targets of other hosts, or --check")
        return check_this_host(session, as_json)
    begins_with_package = targets[0].endswith(PACKAGE_SUFFIXES) or Path(targets[0]).is_file()
    file = Path(targets[0]) if begins_with_package else None
    hosts = targets if file is None else targets[1:]
    _refuse_ports(hosts)
    if any(host.endswith(PACKAGE_SUFFIXES) for host in hosts):  # a wildcard matched all packages of a release
        raise click.UsageError(
            "specify one package, before the hosts; other architectures get theirs from the same directory"
        )
    with _package(file) as package, _connected(hosts) as remote:
        if len(remote) < len(set(hosts)):
            raise UserError("no host was upgraded, because some cannot be reached")
        # A plain ``Shell`` is this host, which is upgraded first if there is a package file.
        shells = [*([Shell()] if file is not None else []), *remote]
        findings = check_hosts(shells, package, MAX_CONCURRENT)
        results = _Results(list(findings), as_json, findings)
        has_findings = any(findings.values())  # a host or a client would lose access
        if check:
            results.checked()
            if not as_json:
                say(as_text(findings))
            return int(has_findings)
        if has_findings:
            note(as_text(findings))
        if has_findings and not force:
            results.checked()
            raise UserError("no host was upgraded; apply the remedies, or accept the changes with --force")
        cancelled = _catch_signals("the current host is finished first")
        for number, shell in enumerate(shells):
            if cancelled.is_set():
                raise click.Abort
            try:
                done = upgrade_host(
                    shell, package, survey(shell), _steps_of(shell), allow_downgrade=file is not None
                )
            except UserError as error:
                results.failed(shell.name, error)
                results.finish()
                remaining = ", ".join(later.name for later in shells[number + 1 :])
                not_upgraded = f". Not upgraded: {remaining}" if remaining else ""
                raise UserError(f"{shell.name}: {error}{not_upgraded}") from None
            results.succeeded(shell.name, done._replace(text=done.text or f"has {package.version} already"))
    results.finish()
    return 0


@contextmanager
def _connected(hosts: Sequence[str]) -> Generator[list[Shell]]:
    """Shells on these hosts, except the hosts to which ``ssh`` cannot connect.

    They are opened one after the other, because ``ssh`` may ask for passwords.
    """
    from tulle.deploy.ssh import Caller, Failed, SshShell

    caller = Caller.find()  # the user as whom ``ssh`` runs
    with ExitStack() as cleanup:
        directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="tulle-"))
        caller.own(directory)  # it gets a control socket for each host
        shells: list[Shell] = []
        for number, host in enumerate(dict.fromkeys(hosts)):
            shell = SshShell(host, f"{directory}/{number}", caller)
            try:
                shell.open()
            except Failed as error:
                note(f"{host}: {error}")
                continue
            cleanup.callback(shell.close)
            shells.append(shell)
        yield shells


@contextmanager
def _package(file: Path | None) -> Generator[Package]:
    """The package to install. Raises UserError."""
    from tulle.deploy import package

    if file is None and not package.is_packaged():
        raise UserError(
            "this host was not installed from the package, so it has nothing to send: specify a .deb or"
            " .rpm file of a release (for `host add` with --package), or run `make deb` in a checkout"
        )
    with tempfile.TemporaryDirectory(prefix="tulle-") as directory:
        yield package.installed(Path(directory)) if file is None else package.read(file, Path(directory))


def _catch_signals(what_happens_next: str) -> threading.Event:
    """From now on, let Ctrl-C, SIGTERM and a closed terminal only set the returned event.

    So no step on a host is interrupted halfway. ``what_happens_next`` is printed when a signal arrives.
    """
    cancelled = threading.Event()

    def cancel(_number: int, _frame: object) -> None:
        cancelled.set()
        note(f"interrupted; {what_happens_next}")

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # respect nohup
            signal.signal(number, cancel)
    return cancelled


def _steps_of(shell: Shell) -> Callable[[str], None]:
    """A function that prints a host's current step."""
    return lambda text: note(f"{shell.name}: {text}")


class _Results:
    """Collects the result of each host. Successes are printed line by line, or everything at the end as JSON.

    ``findings``: what the upgrade checks have found on each host; None for ``host add``.
    """

    def __init__(self, hosts: Sequence[str], as_json: bool, findings: Findings | None = None) -> None:
        self._as_json, self._findings = as_json, findings
        self._results = dict.fromkeys(hosts, (False, "not reached"))  # whether it succeeded, and the text
        self._modified: set[str] = set()

    @property
    def all_succeeded(self) -> bool:
        return all(ok for ok, _ in self._results.values())

    def succeeded(self, host: str, outcome: Outcome) -> None:
        self._results[host] = True, outcome.text
        if outcome.modified:
            self._modified.add(host)
        if not self._as_json:
            inform(f"{host}: {outcome.text}")
        for line in outcome.problems:
            note(f"{host}: {line}")

    def failed(self, host: str, error: UserError) -> None:
        self._results[host] = False, str(error)

    def checked(self) -> None:
        """Finish with only the results of the upgrade checks, if no host is going to be changed."""
        for host, found in (self._findings or {}).items():
            text = "would change who has access" if found else "passed the checks"
            self._results[host] = (not found, text)
        self.finish()

    def finish(self) -> None:
        if self._as_json:
            say_result(bool(self._modified), {"hosts": [self._row(host) for host in self._results]})

    def _row(self, host: str) -> dict[str, object]:
        ok, text = self._results[host]
        row: dict[str, object] = {"host": host, "ok": ok, "result": text, "modified": host in self._modified}
        if self._findings is not None:
            row["findings"] = [{"loss": each.loss, "remedy": each.remedy} for each in self._findings[host]]
        return row
