# A web application with configuration, credentials and all three probes, behind a load balancer.
apiVersion: v1
kind: ConfigMap
metadata:
  name: app
data:
  LOG_LEVEL: info
  nginx.conf: |
    server { listen 8080; location /healthz { return 200; } }
---
apiVersion: v1
kind: Secret
metadata:
  name: app
type: Opaque
stringData:
  password: "s3cret {{ not a template }}"
data:
  token: dG9rZW4=
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {app: web, tier: front}
  annotations: {team: shop}
spec:
  replicas: 4
  minReadySeconds: 10
  revisionHistoryLimit: 3
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  selector:
    matchLabels: {app: web}
    matchExpressions:
    - {key: tier, operator: In, values: [front, edge]}
  template:
    metadata:
      labels: {app: web, tier: front}
      annotations: {checksum/config: "1"}
    spec:
      securityContext:
        runAsUser: 101
        runAsGroup: 101
        fsGroup: 101
        seccompProfile: {type: RuntimeDefault}
      nodeSelector: {disk: ssd, kubernetes.io/os: linux}
      tolerations:
      - {key: dedicated, operator: Exists}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: registry.example.org/shop/web:1.4.2
        imagePullPolicy: IfNotPresent
        args: ["--level", "$(LOG_LEVEL)"]
        ports:
        - {name: http, containerPort: 8080}
        envFrom:
        - configMapRef: {name: app}
        env:
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: MEMORY_MIB, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
        - {name: URL, value: "http://api.default:80/$(NODE)"}
        resources:
          requests: {cpu: 250m, memory: 64Mi}
          limits: {cpu: "1", memory: 128Mi}
        startupProbe:
          httpGet: {path: /healthz, port: http}
          failureThreshold: 30
          periodSeconds: 2
        readinessProbe:
          httpGet:
            path: /healthz
            port: http
            httpHeaders: [{name: X-Probe, value: "yes"}]
          successThreshold: 2
        livenessProbe:
          httpGet: {path: /healthz, port: 8080, scheme: HTTPS}
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
        volumeMounts:
        - {name: conf, mountPath: /etc/nginx/conf.d/default.conf, subPath: nginx.conf}
        - {name: secret, mountPath: /etc/secret, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: info, mountPath: /etc/podinfo}
      volumes:
      - name: conf
        configMap: {name: app}
      - name: secret
        secret:
          secretName: app
          defaultMode: 0400
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 64Mi}
      - name: info
        downwardAPI:
          items:
          - {path: labels, fieldRef: {fieldPath: metadata.labels}}
          - {path: name, fieldRef: {fieldPath: metadata.name}}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: LoadBalancer
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: http}
