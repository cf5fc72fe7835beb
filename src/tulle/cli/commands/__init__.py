"""The commands for a running host, mostly thin clients of the daemon's HTTP API.

- Diagnosis: ``status`` with ``health_check``; ``listings``, ``trace``, ``top``, ``map``, ``logs``.
- Hosts: ``hosts`` (over SSH) with ``upgrade_checks``; ``peers``, ``invite``, ``tokens``, ``members``,
  ``lock`` (encryption), ``drain``, ``backup``, ``lifecycle`` (stopping and leaving).
- Containers: ``containers``, ``networks``, ``projects``, ``names`` (DNS), ``policy``, ``publishing`` (ports),
  ``gateway``, ``clients`` (VPN).
- Docker: ``docker_env``, ``docker_responder``.
- Without a daemon: ``help_command``, and ``simulate`` with ``simulation_run``.
- Helpers: ``network_option`` and ``host_names``.

A command's docstring is its help text. ``tulle.cli.command_tree`` maps each command's name to its function.
"""
