"""Replicates the state of gossip channels to all peers, with eventual consistency.

``router`` merges and forwards messages. ``initial_sync`` brings a new neighbour up to date, and
``anti_entropy`` repairs lost messages by comparing digests. Unknown channels are forwarded unread, so hosts
with different versions can share a cluster. ``peer_records``, ``removed_records`` and ``numbers`` are
building blocks for channels.
"""
