"""DNS in the daemon. The node stores and gossips the DNS records; this package writes and serves them.

- ``container_names`` writes the names of containers, and ``names`` handles the requests that change names.
- ``views`` tracks which names each container may resolve.
- ``server`` starts the DNS server, with its helpers in the kernel: ``kernel_cache`` and ``passthrough``.
"""
