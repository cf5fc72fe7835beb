"""The commands for a running host, mostly thin clients of the daemon's HTTP API.

- Diagnosis: ``status`` with ``health_check``; ``listings``, ``trace``, ``top``, ``map``, ``logs``.
- Hosts: ``hosts`` (over SSH), ``peers``, ``invite``, ``tokens``, ``members``, ``lock`` (encryption),
  ``drain``, ``backup``, ``lifecycle`` (stopping and leaving).
- Containers: ``containers``, ``networks``, ``names`` (DNS), ``allow`` (policy), ``publishing`` (ports),
  ``gateway``, ``clients`` (VPN), and their note about the ``default_network``.
- Docker: ``docker_env``, ``docker_responder``.
- Without a daemon: ``help_command``, and ``simulate`` with ``simulation_run``.
"""
