"""Decides which addresses to connect to, and when.

``connector`` combines three sources: targets that an operator configured, addresses from the topology
(``discovery``), and addresses of former neighbours (``known_peers``), which are saved across restarts. Each
address has its own state (``target``) and retry interval (``backoff``). The caller opens the sockets.
"""
