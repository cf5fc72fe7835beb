"""``tulle trace``: finds out where the packets between two containers or hosts stop.

``tracer`` chooses the kind of trace for the two ``ends``. ``path_tester`` (and ``external_tracer``, for
external clients and gateways) calls their hosts by RPC, where ``probes``, ``hops`` and ``external_probes``
respond. A trace sends packets from inside containers, but stores and changes nothing. The pure package
``trace`` draws the conclusions.
"""
