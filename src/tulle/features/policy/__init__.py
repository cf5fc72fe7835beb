"""Network policy: allow rules for the inbound connections of containers.

A policy is stored and enforced only on the host of its container, so nothing is gossiped. The kernel keeps
enforcing it without the daemon. A container whose policy is not known yet, or cannot be read, accepts no
connections.

A rule such as ``web:5432`` has a *sender*: a DNS name, an address, a subnet or ``outside``. The kernel only
knows *permits*: pairs of a sender's address and a port.

- ``effective_rules`` decides which rules a container has, from its label and the commands in the ``store``.
- ``enforcer`` writes the permits for tulle networks into eBPF maps. ``senders`` resolves the names for it.
- ``port_filters`` applies the same rules to Docker's ``ports`` and to the networks of other drivers.
- ``commands`` and ``routes`` serve ``tulle policy``, and ``status`` reports the rules that have no effect.
"""
