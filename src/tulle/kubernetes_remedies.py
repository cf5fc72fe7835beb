"""Remedies for Kubernetes nodes, which have no systemd service, and refuse `join` and `cluster leave`."""

DAEMON_PODS = "`kubectl -n kube-system get pods -l name=tulle -o wide`"
DELETE_NODE = "`kubectl drain` and `kubectl delete node`"
RESET_NODE = "drain the node, remove its /var/lib/tulle and reboot it"
