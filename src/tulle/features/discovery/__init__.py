"""Service discovery: makes the DNS names of containers follow the inventory.

It writes only this host's names, which are gossiped. An unhealthy or stopping container keeps its names in
their not-ready form: it gets no new clients, but policy still allows it as a client.
"""
