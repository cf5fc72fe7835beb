"""Published ports (ingress): every host forwards a port to backends on any host.

Backends announce themselves with gossiped DNS names (``labels``), and ``tulle publish`` adds a cluster
setting. ``controller`` turns both into DNAT rules in this host's nftables table, and deletes stale conntrack
entries. A port that a local process already uses is not taken over.
"""
