"""tulle's nftables tables, and the accept rules that it adds to the chains of other firewalls.

Rules are data (``expressions``), which ``encoder`` and ``nft`` send through netlink without the ``nft``
command. Each change of a table is one transaction. The tables keep working without the daemon. tulle's rules
in other chains are recognized by their comments.
"""
