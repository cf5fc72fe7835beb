"""``tulle trace``: finds out where the packets between two containers or hosts stop.

On the host where the command runs, ``ends`` and ``search`` find the start and the end, and ``tracer`` chooses
the kind of trace for them. ``path_tester`` then collects facts from the hosts involved, by RPC.
``external_tracer`` does that for external clients and gateways. On those hosts, ``probes``, ``hops`` and
``external_probes`` respond. The pure package ``tulle.trace`` draws the conclusions.

A trace sends packets from inside containers, but stores and changes nothing.
"""
