"""Egress gateways (``tulle gateway``) and VPN clients (``tulle client``).

Users declare both as cluster settings. Each host reconciles them into its eBPF maps, WireGuard peers and
routes, which keep working while no daemon runs. Gateways gossip what they observe (``gateway_reports``).

Traffic for a subnet with a gateway leaves through one of the hosts that the user specified, or is dropped. A
VPN client connects with WireGuard to a VPN endpoint, which the code also calls its gateway.
"""
