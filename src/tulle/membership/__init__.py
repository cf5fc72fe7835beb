"""Membership of an encrypted cluster: host keys, admission, revocation, join tokens and password rotation.

Hosts gossip signed statements, such as "I admit this key" or "I revoke this key", and each host computes the
members from them. The result must depend neither on the order in which statements arrive, nor on what a
revoked key signs. The package does no I/O; ``channel.MembersChannel`` is its entry point.

Terms:

- A statement's *slot* is what it is about, such as the admitted key. Kind, signer and slot are its ID. A
  later version with the same ID replaces it.
- A host's *description* is its statement about itself: peer ID, host name and published values.
- A *mark* is the first 12 bytes of a host key. ``knew`` lists the revocations that an author knew.
- ``known`` keys were ever admitted. ``members`` are neither *revoked*, which is final, nor *excluded*, that
  is left out by a revocation until they are admitted again. ``present`` members have not left or been
  *removed*.
- If hosts revoke each other, the *senior* host wins: it joined first, and has the lower *rank*. The
  operator's optional *owner key* outranks all hosts.
- An *invitation* is a join token.

Modules:

- Statements: ``statement``, ``statement_contents``, ``statement_store``, ``records``, ``former_hosts``.
- What follows from them: ``members``, ``revocations``, ``ephemeral_hosts``, ``admission_chain``,
  ``admitted_by``, ``lookup``; and ``seniority`` with ``seniority_exchange``.
- The channel, from the bottom: ``gatekeeper``, ``commands``, ``channel``. They use ``revoking``, ``sponsor``,
  ``change_reporter`` and ``member_events``. ``cluster_conversion`` creates the first state.
- Join tokens: ``invitation``, ``open_invitations``, ``own_token``.
- The password: ``password_manager``, ``password_encryption``, ``password_requests``, ``weak_password``.
- Keys: ``host_key``, ``owner_key``, ``sealing``.
- Connections: the subpackage ``handshake``.
"""
