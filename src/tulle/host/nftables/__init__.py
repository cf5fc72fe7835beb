"""Reads and changes nftables through netlink, without the ``nft`` command. It knows none of tulle's rules.

Rules are data (``expressions``), which ``encoder`` translates for the kernel. ``nft`` applies commands in one
transaction of ``nfnetlink``, and ``early_exit`` rearranges base chains for speed. ``owned_table`` keeps a
table as tulle wrote it.
"""
