"""Decides which addresses to connect to, and when.

``link_plan`` says which hosts need a link, and ``address_book`` where they are (``discovery`` fills it). The
``connector`` combines them with the ``configured_targets`` in the ``target_table``, and dials. Each address
has its own state (``target``) and retry interval (``backoff``). The caller opens the sockets.
"""
