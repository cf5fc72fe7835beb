"""Runs the pure node (``tulle.node``) with real TCP connections, timers and the state file.

``runner`` executes the node's events in the event loop, ``disk_writer`` commits its records in a thread, and
``rpc`` calls other hosts. Data is sent to peers only after the records that it depends on are on disk.
"""
