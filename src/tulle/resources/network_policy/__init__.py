"""Compiles the NetworkPolicy objects of Kubernetes into the ruleset of one node.

``translation`` turns a policy into rules that refer to sets by name. These rules never depend on pods,
only on the addresses in ``known_nodes``.
``pod_index`` knows which pod has an address, ``compiler`` keeps the sets current, and ``ruleset`` is the
result. So a change of a pod only adds and removes set members, or switches the rules of a policy on or off.

Pods are identified by their IPv4 address as a number; their IPv6 address follows from it. A *sandbox* is the
network namespace of a pod on this node.
"""
