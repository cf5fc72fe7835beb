"""Reads and changes nftables through netlink, without the ``nft`` command. It knows none of tulle's rules.

Changes (``commands``) and rules (``expressions``) are data, which ``command_encoder``, ``set_elements`` and
``encoder`` translate for the kernel. Other packages use ``nft``, which builds commands and applies them in
one transaction of ``nfnetlink``. ``early_exit`` rearranges base chains for speed. ``owned_table`` keeps a
table as tulle wrote it.
"""
