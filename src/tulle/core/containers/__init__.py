"""Connects containers to networks.

``attachments`` stores the desired state of each container on disk, one *record* for each of its networks, and
``reconcile`` applies it: veth pairs, addresses, DNS names, routes and port mappings. A container is
*attached* if tulle has connected it while it ran, rather than through its engine. Every change holds the
container's lock. An address is released only when no interface has it.

- Requests: ``attach``, ``expose`` with ``host_addresses``, ``lookup``, ``subnet_overlap``.
- Steps of reconciling: ``default_gateway``, ``port_mappings``, ``files``, ``renumbering``.
- Restarts of the daemon and of containers: ``takeover``, ``resuming``.
- What is known about containers: ``inventory``, ``records`` (for all hosts), ``project_names``,
  ``project_notes``, ``bridged_services``, ``gwbridge_addresses``, ``listening``.
"""

from tulle.core.containers.attach import Containers

__all__ = ["Containers"]
