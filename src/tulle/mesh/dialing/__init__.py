"""Decides which addresses to connect to, and when. The caller opens the sockets.

- ``link_plan`` says which hosts need a link.
- ``address_book`` says where they are. ``discovery`` fills it from the topology, and ``sites`` infers from it
  which hosts are near each other.
- ``connector`` combines these hosts' addresses with the operator's ``configured_targets`` into the
  ``wanted_targets``.
- Each address has its own state (``target``, kept in ``target_states``) and retry interval (``backoff``).
- ``target_table`` selects the addresses that are worth dialling now, and ``target_status`` reports them.

A known host that frames do not reach is *lost*. A *fallback* dial goes to any host while this host has too
few links. ``search`` paces the dials to lost hosts, and the fallback dials.

Each address has a *preference*, a number that the dialling end sends in the handshake. Of two connections to
one peer, both ends keep the connection with the higher preference.
"""
