"""Adapts to the host's other firewalls, such as ufw, firewalld and Docker's rules. Their tables are
*foreign*.

A packet must pass every table, so an accept rule in tulle's own table does not help if a foreign chain drops
by default. tulle therefore reads the foreign rules, and adds its own accept rules before each such *default
deny*. It does not override the administrator's *explicit* rules, but reports those that block its traffic.

- Entry points: ``accept_rules`` adds the accept rules, and ``diagnosis`` reports what is still blocked.
- Reading: ``foreign_rules`` is the common form of all rules. ``nft_rules``, ``nft_conditions`` and
  ``xt_matches`` decode nftables into that form, and ``iptables_syntax`` decodes legacy iptables.
- Deciding: ``accepted_traffic`` says which accept rules are needed, and ``chain_policy`` where they go, with
  the help of ``default_deny``, ``reverse_path`` and ``allowlists``. ``port_rules`` finds the input rules that
  restrict published ports.
- Writing: ``other_firewalls`` uses ``foreign_chains`` and ``legacy_iptables``, and recognizes tulle's rules
  by their comments. ``docker_user`` lets rules in DOCKER-USER match containers' tulle addresses.
- Tables that only their owner may change (``protected_tables``): for firewalld, ``firewalld_state`` compares
  the settings, ``firewalld`` decides on changes, and ``firewalld_api`` makes them through D-Bus.
- Warnings: ``blocked_traffic``, ``saved_rules`` and ``drops``.
- The *firewall check* notices dropped traffic by counting packets: ``firewall_check`` runs it,
  ``checkpoints`` has the counters, and ``outcome`` finds the losses.
"""
