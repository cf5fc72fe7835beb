"""Keeps a Docker container from inheriting the policy rights and published ports of its address's former
holder.

Docker's own IPAM driver gives a released address to any container (``getAddress`` in moby 28's
libnetwork/ipams/defaultipam), and a network driver can neither change that nor make Docker choose again. A
host that is partitioned or has no daemon still believes that the former holder has the address, and would let
the new container pass as that holder.

So the new holder is *quarantined*: the kernel drops its unicast frames from and to each other host, until
that host confirms that it has dropped the former holder's DNS names. A *successor* is exempt: a container
that may take the former holder's place, such as the same container after a restart.
"""
