# Reads the logs of every node, those of managers too.
apiVersion: v1
kind: ServiceAccount
metadata: {name: collector, namespace: default}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: fluent-bit}
data:
  fluent-bit.conf: |
    [INPUT]
      Name tail
      Path /var/log/*.log
    [OUTPUT]
      Name stdout
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: collector
spec:
  selector: {matchLabels: {app: collector}}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 2}
  template:
    metadata: {labels: {app: collector}}
    spec:
      serviceAccountName: collector
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule, operator: Exists}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
      - name: fluent-bit
        image: fluent/fluent-bit:3.0
        ports: [{name: metrics, containerPort: 2020, hostPort: 2020}]
        resources:
          limits: {memory: 100Mi}
          requests: {cpu: 50m, memory: 50Mi}
        securityContext: {privileged: true}
        volumeMounts:
        - {name: varlog, mountPath: /var/log, readOnly: true, mountPropagation: HostToContainer}
        - {name: config, mountPath: /fluent-bit/etc}
      volumes:
      - name: varlog
        hostPath: {path: /var/log, type: Directory}
      - name: config
        projected:
          sources:
          - configMap: {name: fluent-bit, items: [{key: fluent-bit.conf, path: fluent-bit.conf}]}
