"""Deterministic simulation of whole clusters in one process: the real protocol objects on a virtual clock,
without I/O.

Start with ``run.run(scenario, seed)``. A scenario (``scenarios``) is a schedule of ``operations`` and
``checks``. A ``world.World`` executes it on simulated machines, disks and an underlay with NAT, while
``invariants`` are checked after every step. ``shrink`` reduces a failing schedule to a short one.

- Hosts: ``machine``, ``daemon``, ``disk``, ``kernel``, ``wireguard``, ``sleeve``, ``transport``,
  ``weave_net``, ``clock``.
- The underlay: ``network``, ``connection_ends``, ``internet``, ``nat``, ``paths``, ``packets``.
- Schedules and workload: ``scenario``, ``plan``, ``settings``, ``custom_cluster``, ``users``,
  ``container_networks``.
- Checks: ``promises``, ``convergence``, ``merge_laws``, ``isolation``, ``forwarding_walk``, ``memory_usage``,
  ``dns_client``, ``counting_allocator``.
- Claims on data have a small world of their own, with disks and containers but without packets:
  ``claim_host``, ``claim_history``. ``port_history`` does the same for claims on published ports.
- Output: ``trace``, ``failure_report``, ``metrics``, ``plots``, ``html_report``.

The same scenario and seed must always give exactly the same run, so all randomness comes from the seed.
"""
