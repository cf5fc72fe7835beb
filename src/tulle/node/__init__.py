"""One complete peer as a state machine without I/O. The daemon and the simulator run the same code.

``node.Node`` connects the mesh with the replicated state (``shared_state``: IPAM, DNS names, networks,
settings), the transports and direct paths (``datapath``), and the forwarding tables (``routing``). Several
small gossip channels live here too, such as ``versions`` and ``rpc_channel``.

The node touches neither kernel nor disk: ``Node.collect`` returns events, which the caller carries out. An
address, DNS name or setting is on disk before any message or response reveals it (``write_ahead``).
"""
