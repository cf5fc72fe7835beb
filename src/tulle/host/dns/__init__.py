"""The DNS server's sockets, forwarding to upstream servers, and the redirection of queries in containers.

It writes the nftables table ``tulle-dns`` inside containers, resolv.conf of named network namespaces, and the
bridge's settings in systemd-resolved. A query reaches only a server that the container could ask by itself,
and without a daemon, containers use their own servers again.
"""
