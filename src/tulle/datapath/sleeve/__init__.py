"""The control logic of the sleeve, the userspace UDP transport. It works through NAT, over low-MTU paths, and
with encryption.

``transport`` keeps one path for each peer. A monitor probes each path for reachability, MTU and loss:
``native`` for tulle peers, ``weave`` for Weave Net peers. This package does no I/O. It sends ``commands`` to
``tulle.host.sleeve``, which has the sockets and moves the frames.
"""
