# skep apply --stack demo -f FILE
# secret demo_app.password: it must exist where this is applied: the content of a secret is shown to nobody
# secret demo_app.token: it must exist where this is applied: the content of a secret is shown to nobody
# config demo_web-pod.name: it must exist where this is applied: a template has no word in Kubernetes
---
apiVersion: v1
kind: Secret
metadata:
  name: app
  annotations:
    skep.files: '{"password":"demo_app.password","token":"demo_app.token"}'
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: app
data:
  nginx.conf: "server { listen 8080; location /healthz { return 200; } }\n"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: web-pod
  annotations:
    skep.files: '{"name":"demo_web-pod.name"}'
data:
  labels: |
    app="web"
    tier="front"
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: LoadBalancer
  ports:
    - name: http
      port: 80
      targetPort: 8080
  selector:
    app: web
    checksum/config: "1"
    tier: front
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels:
    app: web
    team: shop
    tier: front
spec:
  minReadySeconds: 10
  replicas: 4
  selector:
    matchLabels:
      app: web
      checksum/config: "1"
      tier: front
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        app: web
        checksum/config: "1"
        tier: front
    spec:
      containers:
        - name: web
          image: registry.example.org/shop/web:1.4.2
          args:
            - "--level"
            - info
          env:
            - name: LOG_LEVEL
              value: info
            - name: nginx.conf
              value: "server { listen 8080; location /healthz { return 200; } }\n"
            - name: NODE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: MEMORY_MIB
              value: "128"
            - name: URL
              value: "http://api.default:80/$(NODE)"
          livenessProbe:
            httpGet:
              path: /healthz
              port: 8080
              scheme: HTTPS
            timeoutSeconds: 3
          readinessProbe:
            httpGet:
              httpHeaders:
                - name: X-Probe
                  value: "yes"
              path: /healthz
              port: 8080
            successThreshold: 2
          resources:
            limits:
              cpu: "1"
              memory: "128Mi"
            requests:
              cpu: "250m"
              memory: "64Mi"
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              add:
                - NET_BIND_SERVICE
              drop:
                - ALL
            readOnlyRootFilesystem: true
            runAsGroup: 101
            runAsUser: 101
          startupProbe:
            failureThreshold: 30
            httpGet:
              path: /healthz
              port: 8080
            periodSeconds: 2
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: app-password
              mountPath: /etc/secret/password
              subPath: password
            - name: app-token
              mountPath: /etc/secret/token
              subPath: token
            - name: app-nginx-conf
              mountPath: /etc/nginx/conf.d/default.conf
              subPath: default.conf
            - name: web-pod-labels
              mountPath: /etc/podinfo/labels
              subPath: labels
            - name: web-pod-name
              mountPath: /etc/podinfo/name
              subPath: name
      nodeSelector:
        disk: ssd
        kubernetes.io/os: linux
      securityContext:
        fsGroup: 101
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app: web
              checksum/config: "1"
              tier: front
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
      volumes:
        - name: app-nginx-conf
          configMap:
            name: app
            items:
              - key: nginx.conf
                mode: 420
                path: default.conf
        - name: app-password
          secret:
            items:
              - key: password
                mode: 288
                path: password
            secretName: app
        - name: app-token
          secret:
            items:
              - key: token
                mode: 288
                path: token
            secretName: app
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: "67108864"
        - name: web-pod-labels
          configMap:
            name: web-pod
            items:
              - key: labels
                mode: 420
                path: labels
        - name: web-pod-name
          configMap:
            name: web-pod
            items:
              - key: name
                mode: 420
                path: name
