"""Manages the systemd service for the commands.

``service`` installs and removes it, with ``systemctl`` and ``service_units``. ``service_settings`` writes
/etc/default/tulle, ``settings_file`` reads it, and ``service_options`` translates its variables.
``service_failure``, ``stored_state`` and ``forgotten_peers`` deal with a daemon that is down or restarts.
"""

from collections.abc import Mapping


def change_settings(changes: Mapping[str, str | None]) -> None:
    """Set variables of the service; None removes one. ``host add`` of every version calls this over SSH."""
    # Imported late, because each command that needs one module of this package would pay for it.
    from tulle.cli.service.service_settings import change_settings

    change_settings(changes)
