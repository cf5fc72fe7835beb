"""Egress gateways (``tulle gateway``) and VPN clients (``tulle client``).

An egress gateway is a list of hosts through which containers reach an external subnet. Their traffic for that
subnet leaves through one of these hosts, or is dropped. A VPN client connects with WireGuard to a host that
is its *VPN endpoint*. The code also calls that host the client's gateway.

Users declare both as cluster settings. Each host reconciles the settings into its eBPF maps, WireGuard peers
and routes, which keep working while no daemon runs. Gateways gossip the results of their health checks, and
which VPN clients are connected to them (``resources/gateway_reports.py``).
"""
