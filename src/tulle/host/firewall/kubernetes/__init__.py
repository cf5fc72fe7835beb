"""The nftables tables that only a Kubernetes node has.

``pods_policy`` enforces network policies, and ``pods_denied`` records what they drop. ``node_routes`` routes
connections to nodes behind NAT through the pod network, and ``pods_iptables`` reads and removes other
software's iptables chains.
"""
