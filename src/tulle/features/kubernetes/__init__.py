"""Makes tulle the pod network of Kubernetes: ``tulle daemon run --kubernetes`` in a DaemonSet.

``feature`` connects the modules of this package:

- The start: ``launch`` finds the peers and the password before the daemon starts. ``pod_range`` creates the
  first IPAM ring, for a range that fits the cluster's configuration (``cluster_ranges``).
- The API server: ``client`` reads and watches objects. ``nodes`` follows the Nodes, ``password`` the Secret,
  and ``api_endpoints`` the API server's own addresses. ``registry`` defines the entries of the ConfigMap.
- Pods: ``pods`` connects them, and ``bandwidth`` limits their traffic. ``runtime``, ``cni_files``,
  ``containerd_config`` and ``namespace_mount`` deal with the node's container runtime.
- NetworkPolicy objects: ``policies`` enforces them, with ``pod_announcer``, ``peer_addresses``, ``denials``
  and ``stale_connections``.
- Nodes in other sites: ``behind_nat`` recognizes nodes behind NAT, ``underlay`` probes their addresses, and
  ``node_routes`` routes to them. ``unreached`` tries fallback addresses.
- Other pod networks: ``migration`` runs tulle beside flannel, and reports what ``leftovers`` finds.
- ``installation`` words advice for Helm or for the manifest. ``metrics_clients`` restricts the metrics.

The feature writes the Secret and the ConfigMap ``tulle``, its records in the state file (``stored``), the
nftables tables ``tulle-pods``, and missing CNI plugins. It removes Weave Net's CNI network, and the state of
a former Node. Running pods keep their network without the API server. They also keep it without this daemon,
where the kernel forwards their packets. Nothing here is imported without ``--kubernetes``.
"""
