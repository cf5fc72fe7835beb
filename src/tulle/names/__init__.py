"""DNS service discovery without I/O: the records of all hosts, and the answers to queries.

``nameserver`` is the gossip channel. It stores this host's records before it announces them, and each host
changes only its own records. ``resolver`` and ``network_answers`` answer from memory, with the names that the
asking container may see. The sockets are in ``host/dns``.
"""
