"""Probes for diagnostics and health checks: send test packets, capture packets, and read the state of
interfaces, sockets and processes.

They change no configuration. Most functions block, and work in the network namespace of the calling thread.
"""
