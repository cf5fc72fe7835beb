"""``weave launch`` under systemd: runs the daemon as tulle's service.

The service starts again at boot, as Weave Net's router does. The launch's peers, flags and password become
settings of the service. As with Weave Net, each launch replaces the previous launch, so the variable
``LAUNCHED`` lists the settings that the last launch has made. Settings from ``tulle join`` and ``tulle set``
stay, unless a flag replaces them.

The settings file holds environment *variables*, such as ``TULLE_DNS_DOMAIN``. All other mappings here are by
*field*, the option's name in ``LaunchOptions``, such as ``dns_domain``.
"""

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from tulle.cli.flags import FLAGS
from tulle.cli.interruptions import despite_hangup, interruptible
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.forgotten_peers import connect_forgotten
from tulle.cli.service.service_options import (
    LAUNCHED,
    Value,
    changed_variables,
    current_options,
    launched_fields,
    normalized,
)
from tulle.cli.service.settings_file import SETTINGS
from tulle.cli.service.stored_state import stored_records
from tulle.cli.session import Session, inform, note
from tulle.cli.setup.running_cluster import require_same_cluster
from tulle.config.lists import split_list
from tulle.config.options import LaunchOptions, is_same
from tulle.config.weave_names import WEAVE_NAMES
from tulle.daemon.state.identity import saved_bridge
from tulle.errors import UserError
from tulle.host.system.paths import path_exists

_FIELDS = {"peers", *(flag.field for flag in FLAGS)}
_PATHS = ("resolv_conf", "tlscacert", "tlscert", "tlskey")
"""Flags whose path may be relative to the script's working directory, so it is made absolute."""
_EXCLUDED_BY = {
    "password": ("password_file", "invitation"),
    "invitation": ("password", "password_file"),
    "peers": ("resume",),
    "resume": ("peers",),
}
"""For each flag, the stored settings that conflict with it, and that a launch with this flag removes."""


def launch_service(
    session: Session,
    flags: Mapping[str, Any],
    options: LaunchOptions,
    at_boot: bool,
    turned_off: Collection[str] = (),
) -> bool:
    """Start the service, or restart it if the launch changes a setting. Returns whether it did either.

    ``flags``: what the script has given. ``options``: the same after parsing. ``at_boot``: enable the
    service. ``turned_off``: the switches that the script has set to false. Raises UserError.
    """
    old_variables, is_running = service_settings.variables(), service.runs_daemon(session)
    stored, previous_launch = _options(old_variables), launched_fields(old_variables)
    wanted = {field: _as_setting(field, flags[field], options) for field in flags.keys() & _FIELDS}
    # tulle wants --insecure-listeners before it opens these to other machines, but Weave Net does not.
    if "http_addr" in flags or "proxy_listen" in flags:
        wanted["insecure_listeners"] = "1"
    sets_or_removes_password = "password" in wanted or "password" in previous_launch
    if is_running and sets_or_removes_password and wanted.get("password") != stored.get("password"):
        # A launch cannot change the password of a running host, so it is only checked, and not stored.
        # ``require_same_cluster`` compares it with the password file in the state directory, if that exists.
        new_password = wanted.pop("password", None)
        if new_password is not None:
            require_same_cluster(session, shared={}, password=options.password)
        _require_password_file(session, stored)
    changes = _changes(stored, (*previous_launch, *turned_off), wanted)
    if not is_running:
        changes = {**_first_settings(session, stored), **changes}
    variables = changed_variables(old_variables, changes)
    # A flag that only repeats a setting of `tulle join` or `tulle set` does not make it the launch's.
    launched = wanted.keys() & {*changes, *previous_launch}
    variables[LAUNCHED] = ",".join(sorted(launched)) or None
    if is_running and not changes:
        if at_boot:
            systemctl.set_enabled(True)
        connect_forgotten(session.client, options.peers)  # undoes `weave forget` for this launch's peers
        inform("weave is running already")
        return False
    with despite_hangup(), interruptible():
        _start(session, old_variables, variables, at_boot=at_boot or (is_running and systemctl.is_enabled()))
    connect_forgotten(session.client, options.peers)
    for warning in session.client.get_json("report")["Warnings"]:
        note(f"warning: {warning}")
    inform("weave is running as the service tulle; `tulle logs` shows its log")
    return True


def _require_password_file(session: Session, stored: Mapping[str, Value]) -> None:
    """Raise UserError if the settings have the only copy of the password, which this launch contradicts."""
    if "password" in stored and not path_exists(Path(session.state_dir, "password")):
        raise UserError(
            f"this host is in a cluster with another password, which is in {SETTINGS}; launch with that"
            " password, or run `weave reset` first to leave the cluster"
        )


def _options(variables: Mapping[str, str]) -> dict[str, Value]:
    """The stored options by field, plus ``peers`` and ``password_file``, which are not in ``FLAGS``."""
    others: dict[str, Value] = {
        "peers": split_list(variables.get("TULLE_PEERS", "")),
        "password_file": variables.get("TULLE_PASSWORD_FILE", ""),
    }
    return current_options(variables) | {field: value for field, value in others.items() if value}


def _as_setting(field: str, value: Any, options: LaunchOptions) -> Value:
    if field in _PATHS:
        return os.path.abspath(str(value))
    if field == "peers":
        return options.peers
    if isinstance(value, bool):
        return str(int(value))
    return normalized(field, value)


def _changes(
    stored: Mapping[str, Value], dropped: tuple[str, ...], wanted: Mapping[str, Value]
) -> dict[str, Value | None]:
    """The settings to write, or to remove (None), so that this launch replaces the previous launch.

    ``stored``: the current settings. ``dropped``: the fields that the previous launch has set, or that this
    launch turns off. ``wanted``: the settings of this launch.
    """
    replaced = {*dropped, *(other for field in wanted for other in _EXCLUDED_BY.get(field, ()))}
    removed: dict[str, Value | None] = dict.fromkeys(replaced & (stored.keys() - wanted.keys()))
    return removed | {
        field: value
        for field, value in wanted.items()
        if field not in stored or not is_same(field, stored[field], value)
    }


def _first_settings(session: Session, stored: Mapping[str, Value]) -> dict[str, Value]:
    """Weave Net's defaults for the options that are not stored yet.

    Empty if the service has already run on this host with its configured bridge. It then keeps its names for
    the bridge, the containers' interface, the shared network and the DNS domain.
    """
    if saved_bridge(stored_records(session)) == stored.get("bridge", LaunchOptions().bridge):
        return {}
    defaults = {**WEAVE_NAMES, "dns_domain": session.personality.domain, "weave_net_peers": "allow"}
    return {field: value for field, value in defaults.items() if field not in stored}


def _start(
    session: Session, before: Mapping[str, str], variables: Mapping[str, str | None], at_boot: bool
) -> None:
    """Write the changed ``variables``, and start the service.

    After an error, restore the variables ``before``, and the service's state.
    """
    was_enabled, was_active = systemctl.is_enabled(), systemctl.is_active()
    try:
        service_settings.change_settings(variables)
        unauthenticated = not service_settings.has_credentials()
        service.install(session, peers=(), invitation=None, shared={}, unauthenticated=unauthenticated)
        if not at_boot:
            systemctl.set_enabled(False)
    except BaseException:
        if systemctl.is_enabled() and not was_enabled:  # first: it must not boot without the password
            systemctl.set_enabled(False)
        systemctl.stop()
        service_settings.restore_settings(before)
        if was_active:
            systemctl.restart()
        raise
