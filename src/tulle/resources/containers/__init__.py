"""What all hosts know about each other's containers: one typed record for each container, and the claims.

A *claim* is a host's statement that a Compose project has data, its name or a published port on that host.

- ``record`` has the types, and ``channel`` reads and writes them.
- ``replica`` gossips and stores their bytes. ``host_entries`` is the CRDT with the entries of one host.
- ``dns_records`` derives a container's DNS records. ``endpoint_index`` finds records by address and port.
- ``claims`` ranks and ages claims. ``data_owners`` and ``port_owners`` say who owns what.
- ``claim_plan`` decides this host's claims from its ``observations``, with ``notices`` and ``port_plan``.
- ``claim_commands`` changes claims for a user's command, and ``departures`` for a host that leaves.

Only a container's own host writes its record. The record outlasts a stopped container, a restart of the
daemon and an unreachable host. It is deleted when the container is removed, or its host leaves the cluster.
"""
