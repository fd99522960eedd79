# A list of objects: a frontend, a leader and its followers.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Service
  metadata: {name: leader}
  spec: {selector: {app: redis, role: leader}, ports: [{port: 6379, targetPort: 6379}]}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: leader}
  spec:
    selector: {matchLabels: {app: redis, role: leader}}
    template:
      metadata: {labels: {app: redis, role: leader}}
      spec: {containers: [{name: redis, image: redis, ports: [{containerPort: 6379}]}]}
- apiVersion: v1
  kind: Service
  metadata: {name: redis-all}
  spec: {clusterIP: None, selector: {app: redis}, ports: [{port: 6379}]}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: follower}
  spec:
    replicas: 2
    selector: {matchLabels: {app: redis, role: follower}}
    template:
      metadata: {labels: {app: redis, role: follower}}
      spec: {containers: [{name: redis, image: redis, args: [--replicaof, leader, "6379"]}]}
- apiVersion: v1
  kind: Service
  metadata: {name: frontend}
  spec: {type: NodePort, selector: {app: guestbook}, ports: [{port: 80, targetPort: 5000}]}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: frontend}
  spec:
    replicas: 3
    selector: {matchLabels: {app: guestbook}}
    template:
      metadata: {labels: {app: guestbook}}
      spec:
        containers:
        - name: php
          image: registry.example.org/guestbook:v5
          env: [{name: GET_HOSTS_FROM, value: dns}]
          ports: [{containerPort: 5000}]
