"""What all hosts know about each other's containers: one typed record for each container, and the claims.

``record`` has the types, and ``channel`` reads and writes them. ``claims`` decides between rival
claims. ``replica`` gossips and stores their bytes,
and ``host_entries`` is the CRDT with the entries of one host.

Only a container's own host writes its record. The record outlasts a stopped container, a restart of the
daemon and an unreachable host. It ends when the container is removed, or its host leaves the cluster.
"""
