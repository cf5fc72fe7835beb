# The first node writes a random password here.
apiVersion: v1
kind: Secret
metadata: {name: tulle, namespace: kube-system}
---
# The nodes write their peer IDs here, and which of them owns which addresses.
apiVersion: v1
kind: ConfigMap
metadata: {name: tulle, namespace: kube-system}
