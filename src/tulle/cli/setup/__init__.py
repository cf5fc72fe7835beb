"""The commands that start or configure a host.

- ``init`` and ``joining`` are ``tulle init`` and ``tulle join``. On a new host, both use ``new_host``, which
  undoes the start after a failure. On a host that has run before, they use ``running_cluster`` and
  ``readmission``.
- ``launch`` is ``tulle daemon run`` and ``weave launch``, with ``launch_password``, ``launch_settings`` and
  ``weave_service``.
- ``service_commands`` has ``tulle up`` and ``tulle down``, and ``set_options`` has ``tulle set``.
- ``cluster_options`` fetches the options of the cluster that a host joins, ``uplink_mtu`` chooses a new
  cluster's MTU, and ``admission`` waits until the cluster has admitted the host.
"""
