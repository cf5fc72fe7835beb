"""Decides which addresses to connect to, and when.

``link_plan`` says which hosts need a link, and ``address_book`` where they are (``discovery`` fills it). The
``connector`` combines them with the ``configured_targets`` into the ``wanted_targets``. Each address has its
own state (``target``, kept in ``target_states``) and retry interval (``backoff``). ``target_table`` selects
the addresses that are worth dialling now. The caller opens the sockets.

A known host that frames do not reach is *lost*. ``search`` paces the dials to lost hosts, and the *fallback*
dials, which go to any host while this host has too few links. Of two connections to one peer, both ends keep
the one whose address has the higher *preference*, a number in the handshake.
"""
