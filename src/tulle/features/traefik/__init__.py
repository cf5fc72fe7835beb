"""Gives Traefik its dynamic configuration, built from the labels of containers on all hosts.

A *backend* is a container with ``traefik.*`` labels. Traefik can get the configuration in two ways:

- From files (``file_provider``, ``exchange``, ``files``): a Traefik container mounts a directory, into which
  tulle writes. Each host lists its Traefiks and backends in an *offer*, which other hosts fetch.
- By HTTP (``provider``, ``routes``): a Traefik in the host's network namespace polls the daemon.

Labels can contain passwords, so they are not gossiped: only hosts with a Traefik request them, by RPC.
"""
