"""NAT traversal: direct UDP paths between peers that cannot open a TCP connection to each other.

``rendezvous`` coordinates UDP hole punching through unicasts over the mesh (``path_offers``), with one
``traversal`` for each peer. ``candidates`` chooses the addresses, and ``agreement`` derives keys that the
relaying peers cannot compute. The sleeve sends the packets. Until a direct path works, frames go over relays.
"""
