"""Container networks and the containers on them, without I/O.

Besides the shared network, users create isolated networks (``network``). A network is immutable, and its id
is a digest of its properties. Two gossip channels replicate the networks (``channel``) and what each host
uses of them (``host_advertisements``, ``note_channel``, ``note_numbers``); the networks are also saved
(``stored_networks``). A host *needs* a network while it has running or stopped containers on it. Subnets
(``subnets``) and addresses (``address_choice``) are chosen without coordination, so both work during a
partition.

A network's number is part of its containers' MAC addresses (``mac_address``), which is how eBPF isolates
networks. The other modules are:

- Definitions: ``options``, ``definitions``, ``zones``, ``docker_subnets``; removal: ``lifecycle``, ``needs``.
- This host's containers: ``endpoints``, ``ranking``, ``overlaps``, ``ipv6``, ``port_ranges``.
- User input: ``container_reference``, ``address_arguments``, ``chosen_addresses``.
"""
