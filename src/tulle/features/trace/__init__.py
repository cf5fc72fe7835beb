"""``tulle trace``: finds out where the packets between two containers or hosts stop.

``tracer`` (and ``external_tracer``, for external clients and gateways) calls the hosts of both ends by RPC,
where ``probes``, ``hops`` and ``external_probes`` respond. A trace sends packets from inside containers, but
stores and changes nothing. The pure package ``trace`` draws the conclusions.
"""
