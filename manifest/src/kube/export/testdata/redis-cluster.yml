# skep apply --stack demo -f FILE
# Kubernetes wants ports of Services, of which skep needs only those that are published or led elsewhere
---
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
  selector:
    app: redis
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
  labels:
    app: redis
spec:
  podManagementPolicy: Parallel
  replicas: 6
  selector:
    matchLabels:
      app: redis
  serviceName: redis
  template:
    metadata:
      labels:
        app: redis
    spec:
      containers:
        - name: redis
          image: redis:7.2
          command:
            - redis-server
            - /conf/redis.conf
            - "--cluster-announce-hostname"
            - "$(POD_NAME).redis"
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          lifecycle:
            preStop:
              exec:
                command:
                  - redis-cli
                  - save
          livenessProbe:
            initialDelaySeconds: 15
            tcpSocket:
              port: 6379
          readinessProbe:
            exec:
              command:
                - redis-cli
                - ping
            periodSeconds: 5
          resources:
            limits:
              memory: "256Mi"
            requests:
              cpu: "100m"
              memory: "128Mi"
          volumeMounts:
            - name: data
              mountPath: /data
            - name: redis-config-redis-conf
              mountPath: /conf/redis.conf
              subPath: redis.conf
      terminationGracePeriodSeconds: 20
      volumes:
        - name: redis-config-redis-conf
          configMap:
            name: redis-config
            items:
              - key: redis.conf
                mode: 420
                path: redis.conf
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
