"""Host access: lets a host's processes connect to containers.

They reach the shared network's containers on all hosts, by address and DNS name. On Docker's isolated
networks, they reach only the host's own containers, and only by address.

The feature writes the nftables table ``tulle-host``, one routing rule, and the bridge's settings in
systemd-resolved. It must not change the route of any other address, or the resolution of any other name.
``--no-host-access`` removes all three.
"""
