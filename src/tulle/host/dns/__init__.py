"""The DNS server's sockets, forwarding to upstream servers, and the redirection of queries in containers. The
*redirection* is a set of nftables rules in each container that sends its queries to tulle's DNS server;
``redirect_rules`` explains it, with its lease, scope and passthrough.

This package writes the nftables table ``tulle-dns`` inside containers, resolv.conf of named network
namespaces, and the bridge's settings in systemd-resolved. It has two invariants. A forwarded query reaches
only a server that the container could ask by itself. Without a daemon, containers use their own servers
again.

- The server: ``server``, ``udp``, ``tcp``, ``kept_sockets``.
- Forwarding: ``upstream``, ``exchange``, ``fair_queue``, ``docker_relay``.
- Installing the redirection: ``redirects``, ``redirect_setup``, ``redirect_routes``, ``redirect_scope``,
  ``container_resolvers``, ``lease``, ``suffix_filter``, ``container_probes``.
- Redirected queries: ``redirected_queries``, ``original_destination``, ``search_domains``, ``service_names``,
  ``forwarders``.
- The host's resolver: ``resolv_conf``, ``resolved``.
"""
