"""Connects containers to networks.

``attachments`` stores the desired state of each container on disk, and ``reconcile`` applies it: veth pairs,
addresses, DNS names, routes and port mappings. Every change holds the container's lock. An address is
released only when no interface has it.
"""

from tulle.core.containers.attach import Containers

__all__ = ["Containers"]
