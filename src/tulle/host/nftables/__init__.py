"""Reads and changes nftables through netlink, without the ``nft`` command. It knows none of tulle's rules.

- ``commands`` and ``expressions``: changes and rules, as plain data.
- ``command_encoder``, ``set_elements`` and ``encoder``: translate that data into netlink messages.
- ``nfnetlink``: sends the messages in one transaction, and reads tables.
- ``nft``: what other packages call to build commands and apply them.
- ``early_exit``: rearranges base chains for speed.
- ``owned_table``: notices when another process changes a table that tulle wrote.
- ``expected_contents``: compares such a table with what it should contain.
"""
