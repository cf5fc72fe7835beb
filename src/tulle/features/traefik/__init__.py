"""Gives Traefik its dynamic configuration, built from the labels of containers on all hosts.

A Traefik container mounts a directory for its file provider (``file_provider``, ``exchange``, ``files``).
Each host's *offer* lists its Traefiks and its backends, the containers with ``traefik.*`` labels. A Traefik
in the host's network can poll instead (``provider``, ``routes``). Labels can contain passwords, so they are
not gossiped: only hosts with a Traefik request them, by RPC.
"""
