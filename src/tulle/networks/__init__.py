"""Container networks and the containers on them, without I/O.

Besides the shared network, users create isolated networks (``network``). A network is immutable, and its id
is a digest of its properties. Two gossip channels replicate the networks (``channel``) and what each host
uses of them (``host_advertisements``); the networks are also saved (``stored_networks``). Subnets
(``subnets``) and addresses (``address_choice``) are chosen without coordination, so both work during a
partition.

A network's number is part of its containers' MAC addresses (``mac_address``), which is how eBPF isolates
networks. ``endpoints`` lists this host's containers; ``container_reference`` and ``address_arguments`` parse
user input.
"""
