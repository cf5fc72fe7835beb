"""Cluster membership: join tokens, moving to another cluster, turning on encryption, rotation, revocation.

It writes the gossiped member statements, the state file and the password file. A move and ``tulle cluster
encrypt`` change the state file in one transaction and restart the daemon, so an interruption leaves the host
in exactly one cluster.

To *lock* means to encrypt the cluster, as in ``POST /lock``; no mutex is involved. The package
``tulle.membership`` defines the terms of the protocol.

- ``feature`` creates the parts, and ``routes`` serves them, with the bodies in ``schema``.
- ``members`` rotates the password and revokes hosts; ``invitations`` creates join tokens.
- ``joining`` moves this host to another cluster, with ``readdressing``.
- ``locking`` encrypts a cluster, with ``lock_plan``, ``lock_participant``, ``lock_channel``, ``peer_keys``,
  ``cleartext_period`` and ``encryption_record``.
- ``inherited_options`` takes a new host's defaults from its cluster, with ``cluster_query`` and
  ``late_inheritance``.
- ``differing_options`` reports a problem, and ``early_bootstrap`` starts the IPAM bootstrap.
- ``setup`` has the marker that keeps a host from starting until a user has set it up.
- ``ephemeral`` has the daemon's part of ephemeral hosts.
"""
