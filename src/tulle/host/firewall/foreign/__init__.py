"""The host's other firewalls: reads their rules, adds tulle's accept rules, and reports what they block.

- The entry points: ``accept_rules`` keeps the other firewalls open, and ``diagnosis`` reports the rest.
- Reading: ``foreign_rules`` is the common form. ``nft_rules``, ``nft_conditions`` and ``xt_matches`` decode
  nftables into it, and ``iptables_syntax`` legacy iptables.
- Deciding: ``chain_policy`` places the ``accepted_traffic``, with ``default_deny``, ``reverse_path`` and
  ``allowlists``. ``port_rules`` finds the input rules that restrict published ports.
- Writing: ``other_firewalls`` uses ``foreign_chains`` and ``legacy_iptables``, and recognizes tulle's rules
  by their comments. ``docker_user`` serves the chain DOCKER-USER.
- firewalld's ``protected_tables``: ``firewalld_state`` compares, ``firewalld`` decides, and ``firewalld_api``
  calls D-Bus.
- Warnings: ``blocked_traffic``, ``saved_rules``, ``drops``.
- The firewall check: ``firewall_check`` counts packets at ``checkpoints``, and ``outcome`` finds the losses.
"""
