"""Manages tulle's systemd service on behalf of the commands.

- ``service`` installs and removes the service. It uses ``systemctl`` and ``service_units``.
- The service's *settings* are environment variables in /etc/default/tulle. ``service_settings`` reads and
  changes that file, ``settings_file`` parses it and finds mistakes, and ``service_options`` translates
  between its variables and the daemon's options.
- ``service_failure`` asks systemd why the daemon is down, and ``stored_state`` reads the state without a
  daemon. ``forgotten_peers`` undoes ``host forget`` after a start.
"""

from collections.abc import Mapping


def change_settings(changes: Mapping[str, str | None]) -> None:
    """Set variables of the service; None removes one.

    ``host add`` of every version imports this function over SSH, so it must stay here.
    """
    # Imported late, or it would slow down every command that imports any module of this package.
    from tulle.cli.service.service_settings import change_settings

    change_settings(changes)
