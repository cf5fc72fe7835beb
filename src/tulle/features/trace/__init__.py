"""``tulle trace``: finds out where the packets between two containers or hosts stop.

``tracer`` calls the hosts of both ends by RPC, where ``probes``, ``hops`` and ``entrances`` respond. A trace
sends packets from inside containers, but stores and changes nothing. The pure package ``trace`` draws the
conclusions.
"""
