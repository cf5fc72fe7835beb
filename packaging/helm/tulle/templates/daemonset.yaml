{{- if ne .Release.Namespace "kube-system" }}
{{- fail "tulle runs in kube-system; add --namespace kube-system" }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: tulle, namespace: kube-system}
spec:
  selector: {matchLabels: {name: tulle}}
  minReadySeconds: 5
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1}}
  template:
    metadata:
      # The version restarts the daemons at an upgrade, even if the image keeps the tag "latest".
      labels: {name: tulle, app.kubernetes.io/version: {{ quote .Chart.AppVersion }}}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "6781"}
    spec:
      serviceAccountName: tulle
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false # a Service called tulle would set TULLE_PORT
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      containers:
        - name: tulle
          image: {{ include "tulle.image" . | quote }}
          imagePullPolicy: {{ include "tulle.pullPolicy" . }}
          args: [--kubernetes]
          env: # each option of `tulle daemon run` has a variable
            - {name: TULLE_NICKNAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: TULLE_KUBERNETES, value: "1"} # for the advice of commands in `kubectl exec`
            - {name: TULLE_STATUS_ADDR, value: "127.0.0.1:6782"}
            - {name: TULLE_METRICS_ADDR, value: "0.0.0.0:6781"}
            - {name: INSTALLED_WITH, value: helm} # for the remedies in `tulle status`
            {{- with .Values.podRange }}
            - {name: TULLE_IPALLOC_RANGE, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.ipFamilies }}
            - {name: TULLE_IP_FAMILIES, value: {{ join "," . | quote }}}
            {{- end }}
            {{- with .Values.mtu }}
            - {name: TULLE_MTU, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.trustedSubnets }}
            - {name: TULLE_TRUSTED_SUBNETS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if .Values.nodesBehindNat }}
            - {name: TULLE_NODES_BEHIND_NAT, value: "1"}
            {{- end }}
            {{- with .Values.nonMasqueradeSubnets }}
            - {name: TULLE_NON_MASQUERADE_SUBNETS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports: [{name: metrics, containerPort: 6781}]
          {{- if .Values.useCapabilities }}
          securityContext:
            capabilities: {add: [NET_ADMIN, NET_BROADCAST, NET_RAW, SYS_ADMIN, SYS_NICE]}
            seLinuxOptions: {type: spc_t} # the default type may not write to the node's directories
          {{- else }}
          # Some runtimes grant /dev/net/tun only to privileged pods. The Helm chart can use capabilities instead.
          securityContext: {privileged: true}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          startupProbe: # the first start waits for the API server
            tcpSocket: {host: 127.0.0.1, port: 6782}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /ready}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 30
            timeoutSeconds: 20
          volumeMounts:
            - {name: state, mountPath: /var/lib/tulle}
            - {name: socket, mountPath: /run/tulle}
            - {name: pods, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: plugins, mountPath: /opt/cni/bin}
            - {name: networks, mountPath: /etc/cni/net.d}
            # Debian's containerd looks for plugins in /usr/lib/cni. That directory is written only if this configuration has it.
            - {name: containerd, mountPath: /host/etc/containerd, readOnly: true}
            {{- if .Values.cni.detectBinDir }}
            - {name: libraries, mountPath: /host/usr/lib}
            {{- end }}
            - {name: iptables-lock, mountPath: /run/xtables.lock}
            {{- if .Values.useCapabilities }}
            - {name: tun, mountPath: /dev/net/tun}
            - {name: sysctls, mountPath: /host/sysctl/net}
            {{- else }}
            # firewalld 2.2 and later is configured through D-Bus.
            - {name: dbus, mountPath: /run/dbus, readOnly: true}
            {{- end }}
      volumes:
        - {name: state, hostPath: {path: /var/lib/tulle, type: DirectoryOrCreate}}
        - {name: socket, hostPath: {path: /run/tulle, type: DirectoryOrCreate}}
        - {name: pods, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: plugins, hostPath: {path: {{ quote .Values.cni.binDir }}, type: DirectoryOrCreate}}
        - {name: networks, hostPath: {path: {{ quote .Values.cni.confDir }}, type: DirectoryOrCreate}}
        - {name: containerd, hostPath: {path: /etc/containerd, type: DirectoryOrCreate}}
        {{- if .Values.cni.detectBinDir }}
        - {name: libraries, hostPath: {path: /usr/lib}}
        {{- end }}
        - {name: iptables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
        {{- if .Values.useCapabilities }}
        - {name: tun, hostPath: {path: /dev/net/tun, type: CharDevice}}
        - {name: sysctls, hostPath: {path: /proc/sys/net, type: Directory}}
        {{- else }}
        - {name: dbus, hostPath: {path: /run/dbus, type: DirectoryOrCreate}}
        {{- end }}
