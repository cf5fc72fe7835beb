"""Distributed IP address management (IPAM) without a central store. Compatible with Weave Net's IPAM.

The allocation range is partitioned among the peers by the *ring* (``ring``), a CRDT that all peers gossip.
Each peer allocates from its own ranges without any message, even during a network partition, and asks another
peer for space when it runs out. Only the first ring needs consensus: this *bootstrap* uses Paxos
(``election``). ``allocator.Allocator`` is the entry point and the gossip channel.

The package does no I/O: the ring, the allocations and the Paxos vote are returned as records to save
(``stored_addresses``). Two invariants keep addresses unique. Only the owner of a range changes it, except in
a takeover that an operator has confirmed (``takeover``). And no ring, vote or allocation is revealed before
it is on disk (``journal``).
"""
