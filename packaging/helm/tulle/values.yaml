image:
  # Such as registry.example.com/team/tulle. Empty: the image is imported on each node, and never pulled.
  repository: ""
  # Empty: the chart's version, or "latest" for an imported image.
  tag: ""
  # Empty: IfNotPresent, or Never for an imported image.
  pullPolicy: ""
# Such as [{name: registry}].
imagePullSecrets: []

# The IPv4 range of pods. Empty: the cluster's range. To change it later, see "Changing the pod range" in the manual.
podRange: ""
# [ipv4] or [ipv4, ipv6]. Empty: the cluster's address families.
ipFamilies: []
# The MTU of pods. 0: tulle's default.
mtu: 0
# Traffic between nodes in these subnets is not encrypted, and uses kernel VXLAN.
trustedSubnets: []
# Reach the InternalIPs of nodes behind NAT through the overlay: see "Nodes behind NAT" in the manual.
nodesBehindNat: false
# Destinations that see the addresses of pods, such as [10.0.0.0/8]. They need a route to the pod range.
nonMasqueradeSubnets: []
# Further options of the daemon, such as [{name: TULLE_LOG_LEVEL, value: debug}].
env: []

# Where the container runtime of the nodes looks for CNI plugins and networks.
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  # Also install the plugins in /usr/lib/cni on nodes whose containerd looks there, as on Debian. This mounts the
  # nodes' /usr/lib writable. Turn it off if binDir is right for all nodes.
  detectBinDir: true

# Run with five added capabilities instead of privileged: see "Privileges" in docs/dev/kubernetes.md.
useCapabilities: false

# Without WireGuard in the kernel, the daemon encrypts all traffic between nodes, and on a busy node it gets only
# the CPU that it requests. A CPU limit would throttle that traffic.
resources:
  requests: {cpu: 250m, memory: 150Mi}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{operator: Exists}]

# For the Prometheus Operator, whose CRDs must be installed.
podMonitor:
  enabled: false
  # The labels by which Prometheus selects PodMonitors.
  labels: {}
  # Such as 30s. Empty: Prometheus' default.
  interval: ""
