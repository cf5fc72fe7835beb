"""Compiles the NetworkPolicy objects of Kubernetes into the ruleset of one node.

- ``translation`` turns a policy into rules, which refer to sets of pods by name. The rules depend on the
  nodes' addresses (``known_nodes``), but never on pods.
- ``pod_index`` knows which pod has each address.
- ``compiler`` keeps the members of the sets current, and returns the result as a ``ruleset``.

So a change of a pod only adds and removes set members, or switches the rules of a policy on or off.

A pod is identified by its IPv4 address as a number, from which its IPv6 address is derived.
A *sandbox* is the network namespace of a pod on this node.
"""
