"""The control logic of the sleeve, the userspace UDP transport. It works through NAT, over low-MTU paths, and
with encryption.

``transport`` keeps one path for each peer, with keys from ``key_derivation``. A ``path_monitor`` probes each
path for reachability, MTU and loss:

- ``native`` for tulle peers, with ``probe_messages``, ``peer_addresses``, ``failback``, ``mtu_search``,
  ``loss_meter``.
- ``weave`` for Weave Net peers, with ``weave_packet``, ``weave_mtu``, ``weave_fit``.

This package does no I/O. It sends ``commands`` to ``tulle.host.sleeve``, which has the sockets and moves the
frames. That package also uses ``replay_window``.
"""
