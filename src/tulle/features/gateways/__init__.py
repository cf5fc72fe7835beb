"""Egress gateways (``tulle gateway``) and VPN clients (``tulle client``).

Users declare both as settings of the cluster. Each host reconciles them into its eBPF maps, WireGuard peers
and routes, which keep working while no daemon runs. Gateways gossip what they observe (``gateway_reports``).

Traffic for a subnet with a gateway leaves through one of the hosts that the user named, or is dropped.
"""
