"""Membership of an encrypted cluster: host keys, admission, revocation, join tokens and password rotation.

Each host has an Ed25519 key pair (``host_key``). Hosts gossip signed *statements* (``statement``), such as "I
admit this key" or "I revoke this key", and each host computes the members from them (``members``). The result
must not depend on the order in which statements arrive. If hosts revoke each other, the *senior* host, which
joined first, wins (``seniority``); the owner key outranks all hosts. ``channel.MembersChannel`` is the entry
point.

``session`` is the connection protocol between hosts with keys, version 3. ``handshake`` authenticates both
hosts, and ``password_exchange`` proves that a host that is not yet a member knows the password.

The package does no I/O. Statements, password keys and join times are returned as records to save
(``records``).
"""
