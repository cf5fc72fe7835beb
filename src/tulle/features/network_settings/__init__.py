"""Settings that users know from Docker's own networks: the gateway address, and turning IPv6 off.

They write local routes on the host and sysctls in containers, and nothing to disk or gossip.
"""
