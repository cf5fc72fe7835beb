"""Cluster membership: join tokens, moving to another cluster, turning on encryption, rotation, revocation.

It writes the gossiped member statements, the state file and the password file. A move and ``tulle cluster
encrypt`` change the state file in one transaction and restart the daemon, so an interruption leaves the host
in exactly one cluster.
"""
