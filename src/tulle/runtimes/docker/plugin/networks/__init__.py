"""Keeps the engine's networks equal to the cluster's networks.

A copy cannot be changed, only removed and created again, which gives it a new Docker ID.

- The pass over all networks: ``network_reconciler``, ``network_status``, ``network_problems``,
  ``engine_networks``.
- Records: ``network_records``, ``network_links``, ``network_recovery``.
- What the driver calls: ``network_sync``, implemented by ``isolated_network_sync`` and ``swarm_networks``.
- From the engine to the cluster: ``network_publisher``, ``requested_subnets``, ``id_keeping``,
  ``network_lifecycle``.
- From the cluster to the engine: ``copy_planner``, ``network_plan``, ``engine_copies``, ``copy_settings``,
  ``network_merger``, ``pruned_copies``. ``removal`` is for leaving the cluster.
- Replacing a network unnoticed: ``ipam_change``, ``creation_delay``, ``start_delay``, ``compose_delay``.
"""
