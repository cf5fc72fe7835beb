"""Membership of an encrypted cluster: host keys, admission, revocation, join tokens and password rotation.

Hosts gossip signed statements, such as "I admit this key" or "I revoke this key", and each host computes the
members from them. The result must depend neither on the order in which statements arrive, nor on what a
revoked key signs. The package does no I/O; ``channel.MembersChannel`` is its entry point.

Terms:

- A statement's *slot* is what the statement is about, such as the admitted key. Its kind, signer and slot
  together are its ID. A later version with the same ID replaces it.
- A host's *description* is its statement about itself: peer ID, host name and published values.
- A *mark* is the first 12 bytes of a host key. Statements list hosts by their marks.
- The field ``knew`` of a statement lists the revocations that its signer knew of.
- A *revoked* key is out for good. A revocation also lists the hosts that stay, and any other host is
  *excluded* until it is admitted again.
- There are three sets of keys, each inside the one before. ``known`` keys were admitted at some time.
  ``members`` are the known keys that are neither revoked nor excluded. ``present`` members have neither left
  nor been *removed* by a user.
- If hosts revoke each other, the *senior* host wins: it joined first, and has the lower *rank*. The
  operator's optional *owner key* outranks all hosts.
- An *invitation* is a join token.

Modules:

- Statements: ``statement``, ``statement_contents``, ``statement_store``, ``records``, ``former_hosts``.
- What follows from them: ``members``, ``revocations``, ``ephemeral_hosts``, ``admission_chain``,
  ``admitted_by``, ``lookup``; and ``seniority`` with ``seniority_exchange``.
- The entry points: ``channel`` for gossip, ``gatekeeper`` for handshakes, and ``commands`` for the operator.
  They use ``revoking``, ``sponsor``, ``own_description``, ``change_reporter`` and ``member_events``.
  ``cluster_conversion`` creates the first state when an existing cluster is encrypted.
- Join tokens: ``invitation``, ``open_invitations``, ``own_token``.
- The password: ``password_manager``, ``password_encryption``, ``password_requests``, ``weak_password``.
- Keys: ``host_key``, ``owner_key``, ``sealing``.
- Connections: the subpackage ``handshake``.
"""
