# A Redis cluster: members with names and volumes of their own, which find each other before they are ready.
apiVersion: v1
kind: ConfigMap
metadata:
  name: redis-config
data:
  redis.conf: |
    cluster-enabled yes
    cluster-config-file /data/nodes.conf
    appendonly yes
---
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports:
  - {name: client, port: 6379}
  - {name: gossip, port: 16379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
  labels: {app: redis}
spec:
  serviceName: redis
  replicas: 6
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      terminationGracePeriodSeconds: 20
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              labelSelector: {matchLabels: {app: redis}}
              topologyKey: kubernetes.io/hostname
      containers:
      - name: redis
        image: redis:7.2
        command: [redis-server, /conf/redis.conf, --cluster-announce-hostname, $(POD_NAME).redis]
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        ports:
        - {name: client, containerPort: 6379}
        - {name: gossip, containerPort: 16379}
        readinessProbe:
          exec: {command: [redis-cli, ping]}
          periodSeconds: 5
        livenessProbe:
          tcpSocket: {port: client}
          initialDelaySeconds: 15
        lifecycle:
          preStop:
            exec: {command: [redis-cli, save]}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 256Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: conf, mountPath: /conf}
      volumes:
      - name: conf
        configMap: {name: redis-config}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
