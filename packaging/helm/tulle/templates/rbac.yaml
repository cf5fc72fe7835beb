apiVersion: v1
kind: ServiceAccount
metadata: {name: tulle, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: tulle, namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [secrets, configmaps], resourceNames: [tulle], verbs: [get, list, watch, patch]}
  # Weave Net's list of its nodes, to reclaim their addresses after a migration.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [weave-net], verbs: [list, watch]}
  # The pod range of the cluster.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [kube-proxy, kubeadm-config], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: tulle, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: tulle}
subjects: [{kind: ServiceAccount, name: tulle, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: tulle}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [pods, namespaces], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list]}
  # The port of the API server, which stays on the underlay between nodes behind NAT.
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], resourceNames: [kubernetes], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: tulle}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tulle}
subjects: [{kind: ServiceAccount, name: tulle, namespace: kube-system}]
