"""Advice that error and status messages give on a Kubernetes node, instead of the advice in ``remedies``.

The usual advice does not work there: a node has no systemd service for tulle, and it refuses the commands
`tulle join` and `tulle cluster leave`.
"""

DAEMON_PODS = "`kubectl -n kube-system get pods -l name=tulle -o wide`"
DELETE_NODE = "`kubectl drain` and `kubectl delete node`"
RESET_NODE = "drain the node, remove its /var/lib/tulle and reboot it"
