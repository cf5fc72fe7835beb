"""Reads and changes firewalld's settings through D-Bus. The module ``firewalld`` decides on the changes.

tulle uses this API only if firewalld protects its nftables table, so that tulle cannot add rules there. All
functions block, and raise UserError.
"""

import logging
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from tulle.errors import UserError
from tulle.host.firewall.bridge_kinds import absent_bridges, local_bridges
from tulle.host.firewall.foreign import protected_tables
from tulle.host.firewall.foreign.firewalld import OWN_RULE, TABLE, TRUSTED, Change, Settings, Zone, own_rules

log = logging.getLogger(__name__)

_SYSTEM_BUS = "unix:path=/run/dbus/system_bus_socket"
_SERVICE, _ROOT = "org.fedoraproject.FirewallD1", "/org/fedoraproject/FirewallD1"
_TIMEOUT = 20


class _Client:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def call(self, method: str, *arguments: str | int, path: str = _ROOT) -> Any:
        """The result of a method, such as "zone.getActiveZones". A stopped firewalld is not started."""
        import jeepney

        interface, _, name = f"{_SERVICE}.{method}".rpartition(".")
        signature = "".join("s" if isinstance(argument, str) else "i" for argument in arguments)
        address = jeepney.DBusAddress(path, _SERVICE, interface)
        request = jeepney.new_method_call(address, name, signature or None, arguments)
        request.header.flags |= jeepney.MessageFlag.no_auto_start
        reply = self._connection.send_and_get_reply(request, timeout=_TIMEOUT)
        result = reply.body[0] if reply.body else None
        if reply.header.message_type is jeepney.MessageType.error:
            raise UserError(f"firewalld's {name} failed: {result}", 503)
        return result

    def settings(self, method: str, name: str) -> dict[str, Any]:
        """The result of a method that returns a dictionary of variants."""
        return {key: value for key, (_, value) in self.call(method, name).items()}


@contextmanager
def _connect() -> Iterator[_Client]:
    from jeepney import DBusErrorResponse  # only hosts with firewalld pay for the import
    from jeepney.io.blocking import open_dbus_connection

    bus = os.environ.get("DBUS_SYSTEM_BUS_ADDRESS", _SYSTEM_BUS)
    try:
        with open_dbus_connection(bus, auth_timeout=_TIMEOUT) as connection:
            yield _Client(connection)
    except (OSError, ValueError, DBusErrorResponse) as error:
        raise UserError(f"firewalld is unreachable: {error}", 503) from error


def read_settings() -> Settings:
    """The runtime settings. Also raises OSError."""
    with _connect() as client:
        default = client.call("getDefaultZone")
        zones = {}
        for name in (default, *client.call("zone.getActiveZones").keys() - {default}):
            found = client.settings("zone.getZoneSettings2", name)
            zones[name] = Zone(
                target=found.get("target", "default"),
                interfaces=tuple(found.get("interfaces", ())),
                sources=tuple(found.get("sources", ())),
                rules=tuple(found.get("rules_str", ())),
            )
        policies = client.call("policy.getActivePolicies")
        egress = {name: ends.get("egress_zones", ()) for name, ends in policies.items()}
        rules = [
            rule
            for name in policies
            if "HOST" in egress[name]  # policies for traffic to the host itself
            for rule in client.settings("policy.getPolicySettings", name).get("rich_rules", ())
        ]
    # The bridges of containers and virtual machines, including those that a zone lists but that do not exist.
    local = local_bridges() | absent_bridges(name for zone in zones.values() for name in zone.interfaces)
    return Settings(
        default,
        zones,
        policy_rules=tuple(rules),
        local=local,
        egress_zones=frozenset().union(*egress.values()),
    )


def apply(changes: Iterable[Change]) -> None:
    with _connect() as client:
        for method, zone, value in changes:
            no_timeout = [0] if method == "addRichRule" else []  # only this method takes a timeout
            client.call(f"zone.{method}", zone, value, *no_timeout)
            log.info("firewalld, zone %s: %s %s", zone, method, value)


def remove(bridge: str, keep_runtime: bool = False) -> None:
    """Remove tulle's interfaces and rich rules, including copies made by `--runtime-to-permanent`.

    With ``keep_runtime``, only these permanent copies are removed. Does nothing unless firewalld protects its
    table, because only then does tulle use its API. An unreachable firewalld is only logged. Raises OSError.
    """
    if TABLE not in protected_tables.read_all():
        return
    interfaces = {bridge, f"{bridge}-wg"}
    try:
        if not keep_runtime:
            _remove_runtime(interfaces)
        _remove_permanent(interfaces)
    except UserError as error:
        log.warning("%s; `firewall-cmd --list-all-zones` shows whether tulle's rules remain", error)


def _remove_runtime(interfaces: set[str]) -> None:
    settings = read_settings()
    trusted = interfaces.intersection(settings.zones.get(TRUSTED, Zone()).interfaces)
    apply(Change("removeInterface", TRUSTED, name) for name in trusted)
    apply(Change("removeRichRule", *rule) for rule in own_rules(settings))


def _remove_permanent(interfaces: set[str]) -> None:
    with _connect() as client:
        config = f"{_ROOT}/config"  # this object has the permanent settings, and returns zones as D-Bus paths
        for zone in client.call("config.listZones", path=config):
            for rule in client.call("config.zone.getRichRules", path=zone):
                if rule.startswith(OWN_RULE):
                    client.call("config.zone.removeRichRule", rule, path=zone)
        zone = client.call("config.getZoneByName", TRUSTED, path=config)
        for name in interfaces.intersection(client.call("config.zone.getInterfaces", path=zone)):
            client.call("config.zone.removeInterface", name, path=zone)
