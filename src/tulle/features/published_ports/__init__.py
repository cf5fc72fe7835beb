"""Published ports (ingress): every host forwards a port to backends on any host.

A container's label puts its ports into its gossiped record (``labels``), and ``tulle port add`` adds a
cluster setting. ``planner`` computes the backends of each port from both. ``controller`` writes them as DNAT
rules into nftables, and deletes stale conntrack entries. The kernel then picks the backend of each
connection, by a hash of the client's address and port (``host/firewall/published_ports.py``). A port that a
local process already uses is not taken over. A *draining* backend gets no new connections, but keeps its open
ones.

- Commands and reports: ``routes``, ``settings``, ``port_status``, ``reports``; ``feature`` connects the
  parts.
- Backends: ``desired_backend``, ``ownership``, ``backend_flows``, ``local_servers``.
- Warnings about addresses: ``unowned_addresses``, ``unrestricted_host``, ``address_limits``.
- Docker's own ``ports``: ``docker_ports``, ``docker_firewall``.
"""
