"""Host access: processes of a host reach the containers of the shared network, by address and DNS name.
They reach its own containers on Docker's isolated networks by address.

It writes the nftables table ``tulle-host``, one routing rule, and the settings of the bridge in
systemd-resolved. All other destinations and names must go where they went before. ``--no-host-access``
removes all of it.
"""
