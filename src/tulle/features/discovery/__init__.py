"""Service discovery: adds to the DNS names of this host's containers, and warns of ambiguous service names.

Only this host's names are written, and gossip spreads them. An unhealthy or stopping container keeps its
names, marked as not ready: it gets no new clients, but allow rules still accept it as a client.
"""
