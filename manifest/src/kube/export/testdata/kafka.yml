# skep apply --stack demo -f FILE
# service demo_kafka: kept in the annotation skep.spec, as Kubernetes has no word for it: TaskTemplate.ContainerSpec.Healthcheck.Interval, TaskTemplate.ContainerSpec.Healthcheck.Retries, TaskTemplate.ContainerSpec.Healthcheck.StartInterval, TaskTemplate.ContainerSpec.Healthcheck.StartPeriod, TaskTemplate.ContainerSpec.Healthcheck.Test, TaskTemplate.ContainerSpec.Healthcheck.Timeout, UpdateConfig.FailureAction
# service demo_producer: kept in the annotation skep.spec, as Kubernetes has no word for it: TaskTemplate.Placement.Platforms, UpdateConfig.FailureAction
# service demo_topics: kept in the annotation skep.spec, as Kubernetes has no word for it: TaskTemplate.RestartPolicy.Condition
# Kubernetes wants sizes of claims, which volumes of skep do not have
# Kubernetes wants ports of Services, of which skep needs only those that are published or led elsewhere
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kafka
spec:
  accessModes:
    - ReadWriteOnce
---
apiVersion: v1
kind: Service
metadata:
  name: kafka
spec:
  selector:
    skep.service: kafka
---
apiVersion: v1
kind: Service
metadata:
  name: producer
spec:
  selector:
    skep.service: producer
---
apiVersion: v1
kind: Service
metadata:
  name: topics
spec:
  selector:
    skep.service: topics
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kafka
  annotations:
    skep.defaults: docker
    skep.spec: '{"TaskTemplate":{"ContainerSpec":{"Healthcheck":{"Interval":10000000000,"Retries":12,"StartInterval":1000000000,"StartPeriod":30000000000,"Test":["CMD-SHELL","/opt/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list"],"Timeout":10000000000}}},"UpdateConfig":{"FailureAction":"rollback"}}'
  labels:
    skep.reachable: started
spec:
  minReadySeconds: 10
  replicas: 1
  selector:
    matchLabels:
      skep.service: kafka
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  template:
    metadata:
      labels:
        skep.service: kafka
    spec:
      containers:
        - name: kafka
          image: apache/kafka:3.7.1
          env:
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://kafka:9092
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: "1@kafka:9093"
            - name: KAFKA_LISTENERS
              value: PLAINTEXT://:9092,CONTROLLER://:9093
            - name: KAFKA_NODE_ID
              value: "1"
            - name: KAFKA_PROCESS_ROLES
              value: broker,controller
          volumeMounts:
            - name: kafka
              mountPath: /var/lib/kafka/data
      dnsConfig:
        searches:
          - kafka.internal
      securityContext:
        supplementalGroups:
          - 1001
      volumes:
        - name: kafka
          persistentVolumeClaim:
            claimName: kafka
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: producer
  annotations:
    skep.defaults: docker
    skep.depends-on: demo_topics:service_completed_successfully
    skep.spec: '{"TaskTemplate":{"Placement":{"Platforms":[{"Architecture":"amd64","OS":"linux"}]}},"UpdateConfig":{"FailureAction":"rollback"}}'
spec:
  minReadySeconds: 10
  replicas: 2
  selector:
    matchLabels:
      skep.service: producer
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  template:
    metadata:
      labels:
        skep.service: producer
    spec:
      containers:
        - name: producer
          image: example/producer
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: topics
  annotations:
    skep.defaults: docker
    skep.depends-on: demo_kafka:service_healthy
    skep.spec: '{"TaskTemplate":{"RestartPolicy":{"Condition":"on-failure"}}}'
spec:
  replicas: 1
  selector:
    matchLabels:
      skep.service: topics
  template:
    metadata:
      labels:
        skep.service: topics
    spec:
      containers:
        - name: topics
          image: apache/kafka:3.7.1
          args:
            - /opt/kafka/bin/kafka-topics.sh
            - "--bootstrap-server"
            - kafka:9092
            - "--create"
            - "--if-not-exists"
            - "--topic"
            - orders
      dnsConfig:
        searches:
          - kafka.internal
      securityContext:
        supplementalGroups:
          - 1001
