"""Runs the pure node (``tulle.node``) with real TCP connections, timers and the state file.

``runner`` executes the node's events in the event loop, ``disk_writer`` commits its records in a thread, and
``rpc`` calls other hosts. The node holds back gossip and responses until ``disk_writer`` has confirmed the
records that they depend on (``node.write_ahead``).
"""
