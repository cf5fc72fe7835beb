"""The graph of peers and connections, and the routes and broadcast trees that are computed from it.

This is link-state routing: each peer gossips a versioned description of itself and its connections
(``PeerSummary``). ``topology`` merges descriptions, and ``dissemination`` forwards changes. Peers with the
same descriptions must compute the same broadcast trees, so ties are broken by peer ID.
"""
