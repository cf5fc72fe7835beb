"""Serves Traefik its dynamic configuration, built from the labels of containers on all hosts.

It stores and gossips nothing: other hosts are queried by RPC when Traefik polls. If the configuration would
be incomplete, the request fails, so that Traefik keeps its last configuration.
"""
