"""The resources that users declare, as pure values: published ports, egress gateways, VPN clients and network
policy.

The modules parse and validate commands, container labels (``labels``, ``traefik``) and Kubernetes objects
(``kubernetes``, ``network_policy``), and compute the desired state from them. ``tulle.features`` applies that
state to the kernel. Declarations that cannot take effect are returned as ``unapplied`` values.

``channel`` gossips and stores the cluster-wide settings; ``gateway_reports`` gossips the gateways' health.
Input from other hosts is validated like input from users.
"""
