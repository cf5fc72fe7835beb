"""tulle as the pod network of Kubernetes: ``tulle daemon run --kubernetes`` in a DaemonSet.

``launch`` finds peers and password before the daemon starts. ``nodes`` then follows the Node objects and
``password`` the Secret. ``pod_range`` creates the first IPAM ring, for a range that fits ``cluster_ranges``.
``pods`` connects pods, and ``policies`` enforces NetworkPolicy objects. ``migration`` runs tulle beside
flannel, and reports the ``leftovers`` of other pod networks. ``node_routes`` reaches nodes ``behind_nat``.

- The API server: ``client``, ``api_endpoints``, ``registry``.
- The node's runtime: ``runtime``, ``cni_files``, ``containerd_config``, ``namespace_mount``, ``bandwidth``.
- Other nodes: ``underlay``, ``unreached``. ``feature`` connects all parts, and ``installation`` phrases their
  advice.
- Policies: ``pod_announcer``, ``peer_addresses``, ``denials``, ``stale_connections``.

The feature writes the Secret and the ConfigMap ``tulle``, its records in the state file (``stored``), the
nftables tables ``tulle-pods``, and missing CNI plugins. It removes Weave Net's CNI network, and the state of
a former Node. Running pods need neither the API server nor, on the kernel paths, this daemon. Nothing here is
imported unless the flag is set.
"""
