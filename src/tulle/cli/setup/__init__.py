"""The commands that start or configure a host.

- ``init`` and ``joining`` start a ``new_host``, and undo that after a failure. On a host that has run before,
  they use ``running_cluster`` and ``readmission``.
- ``launch`` runs the daemon itself, with ``launch_password`` and ``launch_settings``.
- ``service_commands`` start and stop the service, and ``set_options`` changes its options.
- Checks for all of them: ``cluster_options``, ``uplink_mtu``, and the wait for ``admission``.
"""
