"""NAT traversal: direct UDP paths between peers that cannot open a TCP connection to each other.

``rendezvous`` coordinates UDP hole punching by sending the messages of ``path_offers`` over the mesh, and
keeps one ``traversal`` for each peer. ``candidates`` chooses the addresses to try. ``signatures``
authenticates the messages, and ``agreement`` derives keys that the relaying peers cannot compute. The sleeve
sends the UDP packets. Until a direct path works, frames go over relays.
"""
