# skep apply --stack demo -f FILE
# service demo_traefik: kept in the annotation skep.spec, as Kubernetes has no word for it: UpdateConfig.Delay
# service demo_whoami: kept in the annotation skep.spec, as Kubernetes has no word for it: UpdateConfig.FailureAction
# Kubernetes wants sizes of claims, which volumes of skep do not have
# Kubernetes wants ports of Services, of which skep needs only those that are published or led elsewhere
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: letsencrypt
spec:
  accessModes:
    - ReadWriteOnce
---
apiVersion: v1
kind: Service
metadata:
  name: traefik
spec:
  selector:
    skep.service: traefik
---
apiVersion: v1
kind: Service
metadata:
  name: whoami
spec:
  selector:
    skep.service: whoami
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: traefik
  annotations:
    skep.defaults: docker
    skep.networks: '{"traefik-public":{"Attachable":true}}'
    skep.spec: '{"UpdateConfig":{"Delay":10000000000}}'
spec:
  selector:
    matchLabels:
      skep.service: traefik
  template:
    metadata:
      labels:
        skep.service: traefik
    spec:
      containers:
        - name: traefik
          image: traefik:v3.1
          args:
            - "--providers.swarm=true"
            - "--providers.swarm.exposedByDefault=false"
            - "--entrypoints.web.address=:80"
            - "--entrypoints.websecure.address=:443"
            - "--certificatesresolvers.le.acme.email=ops@example.org"
          ports:
            - containerPort: 80
              hostPort: 80
            - containerPort: 443
              hostPort: 443
            - containerPort: 443
              hostPort: 443
              protocol: UDP
          volumeMounts:
            - name: docker-sock
              mountPath: /var/run/docker.sock
              readOnly: true
            - name: letsencrypt
              mountPath: /letsencrypt
      nodeSelector:
        node-role.kubernetes.io/control-plane: ""
      volumes:
        - name: docker-sock
          hostPath:
            type: Socket
            path: /var/run/docker.sock
        - name: letsencrypt
          persistentVolumeClaim:
            claimName: letsencrypt
  updateStrategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: whoami
  annotations:
    skep.defaults: docker
    skep.networks: '{"traefik-public":{"Attachable":true}}'
    skep.spec: '{"UpdateConfig":{"FailureAction":"rollback"}}'
    traefik.http.routers.whoami.rule: "Host(`whoami.example.org`)"
  labels:
    traefik.enable: "true"
    traefik.http.services.whoami.loadbalancer.server.port: "80"
spec:
  minReadySeconds: 10
  replicas: 3
  selector:
    matchLabels:
      skep.service: whoami
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  template:
    metadata:
      labels:
        skep.service: whoami
    spec:
      containers:
        - name: whoami
          image: traefik/whoami
