"""The nftables tables that only a Kubernetes node has.

``pods_policy`` enforces network policies, and ``pods_denied`` records what they drop. ``node_routes`` reaches
nodes behind NAT, and ``pods_iptables`` reads and removes the chains of other software.
"""
