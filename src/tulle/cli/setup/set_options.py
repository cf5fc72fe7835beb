"""The command ``set``, which changes the options of the service.

It validates the options, writes them to /etc/default/tulle, and restarts the service if that changes the
daemon's behaviour. If the restart fails, it restores the previous options.

An option has a *spelling* (``--log-level``), a *field* (``log_level``) and a *variable* in the settings file
(``TULLE_LOG_LEVEL``). ``changes`` are the new values by field; None unsets an option.
"""

import difflib
import os
import re
import textwrap
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any

import click

from tulle.cli.completion import one_of
from tulle.cli.flags import FLAGS, launch_options
from tulle.cli.interruptions import despite_hangup, interruptible
from tulle.cli.program_name import Personality
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.service_options import Value, changed_variables, current_options, normalized
from tulle.cli.service.settings_file import KNOWN, SETTINGS, read_settings
from tulle.cli.session import Session, inform, note, say_json, say_result, say_table
from tulle.cli.setup.launch import Launch
from tulle.cli.weave.flags import with_current_names
from tulle.config.lists import split_list
from tulle.config.shared_options import INHERITED, SHARED
from tulle.errors import UserError
from tulle.host.system.paths import path_exists

_FIELDS = (*(flag.field for flag in FLAGS), "peers")
_MOST_USED = (
    "published_addresses published_ports metrics_addr status_group nickname log_level cni no_cni unset"
    " as_json"
)
"""The fields of the options that the help of ``set`` explains, separated by spaces."""
_FOR_SPECIAL_CASES = ("name", "resume", "no_pm_qos", "plugin_v2", "bridge", "interface", "ipalloc_init")
"""Options that only the help of ``daemon run`` lists."""
_TLS = ("tls", "tlsverify", "tlscacert", "tlscert", "tlskey", "no_detect_tls")
"""The options that decide whether the Docker API proxy verifies its clients."""
_NOT_OPTIONS = {
    "password": "`tulle cluster encrypt` and `tulle cluster rotate` set the password",
    "invitation": "`tulle join --invitation TOKEN ADDRESS` uses a join token",
}
"""Flags that ``set`` refuses, each with the command to use instead. It never prints these secrets either."""


class _Outcome(Enum):
    UNCHANGED = "nothing has changed"
    SAVED = "saved; the service already runs with these values"
    FOR_NEXT_START = "saved; this applies when the service starts"
    RESTARTED = "the service was restarted"


class _Set(Launch):
    """The click command. Here ``--no-dns=false`` means ``--unset no-dns``, whereas ``Launch`` drops it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # ``with_current_names`` drops exactly the switches that are set to false.
        words = [word if with_current_names([word]) else f"--unset={word.partition('=')[0]}" for word in args]
        return super().parse_args(ctx, words)

    def topics(self, fields: Iterable[str | None]) -> dict[str, str]:
        """The sections of the help. There is only one, because ``format_options`` lists the rest."""
        return {"Most used options": _MOST_USED}

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Explain the most used options, and only list the others."""
        super().format_options(ctx, formatter)
        unlisted = {*_MOST_USED.split(), *_NOT_OPTIONS, *_FOR_SPECIAL_CASES}
        others = [flag.spelling for flag in FLAGS if flag.field not in unlisted]
        program = ctx.find_root().info_name
        with formatter.section(f"Other options, which `{program} daemon run --help` explains"):
            width = formatter.width - formatter.current_indent
            for line in textwrap.wrap(" ".join(others), width, break_on_hyphens=False):
                formatter.write_text(line)


def set_options(personality: Personality) -> click.Command:
    """Build the command, with the defaults of ``tulle`` or ``weave``."""
    options = launch_options(personality)
    for option in options:
        option.envvar, option.show_envvar = None, False  # only what is typed is a change
        option.hidden = option.name in _NOT_OPTIONS
    unset = click.Option(
        ["--unset"],
        multiple=True,
        metavar="NAME",
        shell_complete=one_of(*(field.replace("_", "-") for field in _FIELDS if field not in _NOT_OPTIONS)),
        help="Restore the default of this option; `peers` removes the stored peers. Repeatable.",
    )
    no_cni = click.Option(["--no-cni"], is_flag=True, help="Remove the networks from CNI again.")
    return _Set(
        "set",
        callback=click.pass_context(_set),
        params=[
            *options,
            no_cni,
            unset,
            click.Option(["--json", "as_json"], is_flag=True, help="Print JSON."),
        ],
        help="Change options of the service, and restart it if they differ. Containers stay connected.\n\n"
        "Without options, show those that are set, and any mistakes. They are stored in /etc/default/tulle."
        " If the daemon does not start with the new options, the former ones are restored.",
    )


def _set(ctx: click.Context, /, unset: tuple[str, ...], no_cni: bool, as_json: bool, **given: Any) -> None:
    """Run the command. ``given`` has every daemon option by field: None, () or False if it was not typed."""
    from tulle.config.option_files import FILES

    session: Session = ctx.obj
    service.check_selected(session)
    if no_cni and given["cni"]:
        raise click.UsageError("give either --cni or --no-cni, not both")
    changes: dict[str, Value | None] = dict.fromkeys(map(_field, split_list(unset)))  # each with None
    if no_cni or "cni" in changes:
        changes["cni"] = "0"  # if it were only unset, the daemon would keep the installed CNI networks
    # Make paths absolute, because the service has another working directory.
    given |= {field: os.path.abspath(given[field]) for field in FILES if given[field]}
    for field, value in given.items():
        if value not in (None, (), False):
            changes[field] = "1" if value is True else normalized(field, value)
    if refused := changes.keys() & _NOT_OPTIONS.keys():
        raise click.UsageError(_NOT_OPTIONS[next(iter(refused))])
    if not changes:
        _show(as_json)
        return
    _check(changes)
    service.adopt_settings(session)  # from here on, the session uses the service's socket and state directory
    outcome = apply_changes(session, changes)
    if outcome in (_Outcome.RESTARTED, _Outcome.FOR_NEXT_START):
        for field in sorted(changes.keys() & set(SHARED)):
            note(f"note: {_spelling(field)} must be the same on all hosts of the cluster")
    if as_json:
        fields = {"options": _shown_options(), "restarted": outcome is _Outcome.RESTARTED}
        say_result(outcome is not _Outcome.UNCHANGED, fields)
    else:
        inform(outcome.value)


def _field(name: str) -> str:
    """The field of an option that was typed as metrics-addr, --metrics-addr or TULLE_METRICS_ADDR."""
    field = name.lstrip("-").replace("-", "_").lower().removeprefix("tulle_")
    if field not in _FIELDS and field not in _unknown_options(service_settings.variables()):
        close = difflib.get_close_matches(field, _FIELDS, 1)
        hint = f"; did you mean {close[0].replace('_', '-')}?" if close else ""
        raise click.UsageError(f"there is no option {name!r}{hint}")
    return field


def _unknown_options(variables: Mapping[str, str]) -> dict[str, Value]:
    """The stored options that this version does not have, by field. They can only be unset."""
    return {
        name.removeprefix("TULLE_").lower(): value
        for name, value in variables.items()
        if re.fullmatch("TULLE_[A-Z0-9_]+", name) and name not in {*KNOWN, "TULLE_SETTINGS"}
    }


def _spelling(field: str) -> str:
    return "--" + field.replace("_", "-")


def _check(changes: Mapping[str, Value | None]) -> None:
    """Raise UsageError if the daemon would refuse the changed options."""
    from tulle.config.option_files import FILES, unreadable_files
    from tulle.config.options import FlagError, closed_listeners, parse_options

    try:
        variables = service_settings.variables()
        options = {
            **current_options(variables),
            "peers": split_list(variables.get("TULLE_PEERS", "")),
            **changes,
        }
        parsed = parse_options({field: value for field, value in options.items() if value is not None})
        # The daemon keeps a listener closed if its clients would gain root access. Such an option may date
        # from before an upgrade, so it blocks only the changes that concern that listener.
        for listener_error in closed_listeners(parsed):
            tls = _TLS if listener_error.flag == "proxy_listen" else ()
            if changes.keys() & {listener_error.flag, "insecure_listeners", *tls}:
                raise listener_error
    except FlagError as error:
        raise click.UsageError(str(error)) from None
    service.need_root("set")
    if unreadable := unreadable_files(parsed, changes.keys() & set(FILES)):
        field, reason = next(iter(unreadable.items()))
        raise click.UsageError(f"{_spelling(field)}: {reason}")
    if changes.get("docker_api") and not os.path.exists(str(parsed.docker_api)):
        note(f"note: {parsed.docker_api} does not exist; the daemon waits for Docker there")


def _options(variables: Mapping[str, str]) -> dict[str, Value]:
    """The options that these variables set, with the peers."""
    peers = split_list(variables.get("TULLE_PEERS", ""))
    return current_options(variables) | _unknown_options(variables) | ({"peers": peers} if peers else {})


def _changes_nothing(changes: Mapping[str, Value | None], variables: Mapping[str, str]) -> bool:
    """Whether a daemon that runs with these variables would behave the same after the changes."""
    from tulle.config.options import is_same

    options = _options(variables)
    if changes.keys() & _unknown_options(variables).keys():
        return False  # the daemon reports the unknown option as a problem until it restarts
    # Any other unknown option is not among these variables, so unsetting it has no effect.
    changes = {field: value for field, value in changes.items() if field in _FIELDS}
    for field in changes.keys() & set(INHERITED):  # the options whose default comes from the cluster
        was_set, will_be_set = field in options, changes[field] is not None
        if was_set != will_be_set:
            return False  # while unset, it has the cluster's value, which only the daemon knows
    return all(is_same(field, options.get(field), value) for field, value in changes.items())


def _is_run_by_hand(session: Session) -> bool:
    """Whether a daemon is running that the service did not start.

    The service's daemon may start or exit during this check, so the same process must respond before and
    after it.
    """
    pid = session.client.pid()
    return pid is not None and not service.runs_daemon(session) and pid == session.client.pid()


def apply_changes(session: Session, changes: Mapping[str, Value | None]) -> _Outcome:
    """Write the changed options into the service's settings, and restart it if needed. Raises UserError.

    If the command is killed halfway, running it again completes the change.
    """
    # `cluster encrypt` may have saved trusted subnets in the state file. Unsetting the option would leave
    # them in force, so it is set to the empty value instead, which overrides them.
    ends_trust = "trusted_subnets" in changes and not changes["trusted_subnets"]
    if ends_trust and _has_saved_subnets(session):
        changes = {**changes, "trusted_subnets": ""}
    with despite_hangup(), interruptible():  # the restart may break the user's SSH connection
        outcome = _store_and_restart(session, changes)
        # The empty value equals the default, so ``_store_and_restart`` may have seen no need to restart.
        if ends_trust and _daemon_trusts_subnets(session):
            systemctl.restart()
            return _Outcome.RESTARTED
        return outcome


def _has_saved_subnets(session: Session) -> bool:
    """Whether ``cluster encrypt`` has stored trusted subnets."""
    from tulle.cli.service.stored_state import stored_records
    from tulle.features.membership.joining import SETTINGS, TRUSTED

    return any((record.kind, record.key) == (SETTINGS, TRUSTED) for record in stored_records(session))


def _daemon_trusts_subnets(session: Session) -> bool:
    return session.client.is_running() and bool(session.client.get_json("report")["Router"]["TrustedSubnets"])


def _store_and_restart(session: Session, changes: Mapping[str, Value | None]) -> _Outcome:
    """Store the changes, and restart the service, unless it is stopped or already runs with these values."""
    if not path_exists(systemctl.SYSTEMD) or _is_run_by_hand(session):
        raise UserError(
            "no service runs the daemon, so it would ignore this; give the option to the command that starts"
            " the daemon, or put it into that command's environment"
        )
    before = service_settings.variables()
    stored = _options(before)
    # Setting an option to its default has no effect, but still changes the file.
    has_same_fields = all((field in stored) == (value is not None) for field, value in changes.items())
    is_stored = _changes_nothing(changes, before) and has_same_fields
    if not is_stored:
        service_settings.change_settings(changed_variables(before, changes))
    # Check the service only after the write, because a daemon that is starting may have read the old file.
    # Check "starting" before "active", so that a service is not missed as it goes from one to the other.
    is_starting = systemctl.is_starting()
    if not (is_starting or systemctl.is_active()):
        return _Outcome.UNCHANGED if is_stored else _Outcome.FOR_NEXT_START
    # Compare with the variables of the running daemon, because the file may have been edited since its start.
    if not is_starting:
        in_use = service_settings.variables_in_use(session) or before  # ``before`` if they cannot be read
        if _changes_nothing(changes, in_use):
            return _Outcome.UNCHANGED if is_stored else _Outcome.SAVED
    _restart_or_restore(before)
    return _Outcome.RESTARTED


def _restart_or_restore(before: Mapping[str, str]) -> None:
    """Restart the service. If that fails or is interrupted, restart it with the variables ``before``."""
    try:
        systemctl.restart()
    except KeyboardInterrupt:
        service_settings.restore_settings(before)
        systemctl.restart()
        raise
    except UserError as error:
        service_settings.restore_settings(before)
        text = f"the former options were restored, because {error}"
        try:
            systemctl.restart()
        except UserError as former_error:
            text += f". Even with the former options, {former_error}"
        raise UserError(text) from None


def _shown_options() -> dict[str, Value]:
    options = current_options(service_settings.variables())
    return {_spelling(field): value for field, value in options.items() if field not in _NOT_OPTIONS}


def _show(as_json: bool) -> None:
    """Print the options and peers that the service gets, and the mistakes in its settings file."""
    settings = read_settings(service_settings.content())
    for problem in settings.problems:
        note(f"warning: {SETTINGS}: {problem}")
    shown, peers = _shown_options(), split_list(settings.variables.get("TULLE_PEERS", ""))
    if as_json:
        say_json({"options": shown, "peers": peers, "problems": list(map(str, settings.problems))})
        return
    if peers:
        shown["peers"] = peers
    rows = [
        (spelling, (" ".join(value) if isinstance(value, tuple) else value) or "''")
        for spelling, value in shown.items()
    ]
    say_table([("OPTION", "VALUE"), *rows])
