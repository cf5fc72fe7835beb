"""The part of the daemon that every feature builds on: this host's containers, addresses, names and networks.

``node`` runs the pure node against sockets and disk, and ``kernel`` owns the bridge, data path and firewall.
``containers``, ``ipam``, ``dns`` and ``networks`` serve the requests of users and runtimes. ``core`` creates
these parts, and passes their changes to each ``Feature``.
"""
