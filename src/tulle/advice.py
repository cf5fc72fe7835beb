"""Remedies in messages. A Kubernetes node has no service, and refuses `join` and `cluster leave`.

A process is on a node or not for its whole life, so its ``main`` says that once.
"""

DAEMON_PODS = "`kubectl -n kube-system get pods -l name=tulle -o wide`"
DELETE_NODE = "`kubectl drain` and `kubectl delete node`"
RESET_NODE = "drain the node, remove its /var/lib/tulle and reboot it"

_is_on_node = False


def set_on_node(is_on_node: bool) -> None:
    global _is_on_node
    _is_on_node = is_on_node


def by_place(on_host: str, on_node: str) -> str:
    """The text for the place where this process runs."""
    return on_node if _is_on_node else on_host
