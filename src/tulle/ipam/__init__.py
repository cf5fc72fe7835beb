"""Distributed IP address management (IPAM) without a central store. Compatible with Weave Net's IPAM.

The address range is partitioned among the peers by the ring, a CRDT that all peers gossip. Each peer
allocates from its own ranges without any message, even during a network partition, and asks another peer for
space when it runs out. Only the first ring needs consensus: this bootstrap uses Paxos.

The ring has one entry for each range. The entry's key, its *token*, is the first address of the range. Its
*free count* is the number of unused addresses there, as the owner last reported it. The peers that owned the
first ring are the *seeds*. An address that is in use on this host but owned by another peer is a *conflict*.
An ephemeral host never changes the ring, and only borrows small *blocks*.

- Entry point and gossip channel: ``allocator``, ``config``, ``requests``, ``allocator_events``, ``status``.
- The CRDT and its messages: ``ring``, ``merge``, ``ring_messages``, ``weave``, ``directory``.
- Bootstrap: ``election``, ``paxos``, ``required_settings``, ``unused_ring``.
- Local addresses: ``pending_requests``, ``owned_ranges``, ``allocations``, ``space``, ``released``.
- Getting space: ``space_requests``, ``prefetch``, ``rebalancer``, ``reclaim``, ``free_counts``,
  ``block_requests``, ``ephemeral_blocks``, ``lent_pieces``.
- Restarts and removed hosts: ``resume``, ``startup_grace``, ``handover``, ``takeover``, ``absences``.

The package does no I/O: the ring, the allocations and the Paxos vote are returned as records to save
(``stored_addresses``). Two invariants keep addresses unique. Only the owner of a range changes it, except in
a takeover that an operator has confirmed (``takeover``). And no ring, vote or allocation is revealed before
it is on disk (``journal``).
"""
