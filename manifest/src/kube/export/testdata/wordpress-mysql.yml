# skep apply --stack demo -f FILE
# secret demo_db_password: it must exist where this is applied: the content of a secret is shown to nobody
# service demo_db: kept in the annotation skep.spec, as Kubernetes has no word for it: TaskTemplate.ContainerSpec.Healthcheck.Interval, TaskTemplate.ContainerSpec.Healthcheck.Retries, TaskTemplate.ContainerSpec.Healthcheck.StartPeriod, TaskTemplate.ContainerSpec.Healthcheck.Test, TaskTemplate.ContainerSpec.Healthcheck.Timeout, UpdateConfig.FailureAction
# service demo_wordpress: kept in the annotation skep.spec, as Kubernetes has no word for it: UpdateConfig.FailureAction
# Kubernetes wants sizes of claims, which volumes of skep do not have
# Kubernetes wants ports of Services, of which skep needs only those that are published or led elsewhere
---
apiVersion: v1
kind: Secret
metadata:
  name: db-password
  annotations:
    skep.files: '{"db_password":"demo_db_password"}'
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: content
spec:
  accessModes:
    - ReadWriteOnce
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: database
spec:
  accessModes:
    - ReadWriteOnce
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  selector:
    skep.service: db
---
apiVersion: v1
kind: Service
metadata:
  name: wordpress
spec:
  type: LoadBalancer
  ports:
    - name: tcp-80
      port: 8080
      targetPort: 80
  selector:
    skep.service: wordpress
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db
  annotations:
    skep.defaults: docker
    skep.spec: '{"TaskTemplate":{"ContainerSpec":{"Healthcheck":{"Interval":10000000000,"Retries":10,"StartPeriod":60000000000,"Test":["CMD","mysqladmin","ping","-h","localhost"],"Timeout":5000000000}}},"UpdateConfig":{"FailureAction":"rollback"}}'
  labels:
    skep.reachable: started
spec:
  minReadySeconds: 10
  replicas: 1
  selector:
    matchLabels:
      skep.service: db
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  template:
    metadata:
      labels:
        skep.service: db
    spec:
      containers:
        - name: db
          image: mysql:8.4
          args:
            - "--default-authentication-plugin=caching_sha2_password"
            - "--max-connections=200"
          env:
            - name: MYSQL_DATABASE
              value: wordpress
            - name: MYSQL_PASSWORD_FILE
              value: /run/secrets/db_password
            - name: MYSQL_RANDOM_ROOT_PASSWORD
              value: "1"
            - name: MYSQL_USER
              value: wordpress
          volumeMounts:
            - name: database
              mountPath: /var/lib/mysql
            - name: db-password-db-password
              mountPath: /run/secrets/db_password
              subPath: db_password
      nodeSelector:
        disk: ssd
      volumes:
        - name: database
          persistentVolumeClaim:
            claimName: database
        - name: db-password-db-password
          secret:
            items:
              - key: db_password
                mode: 292
                path: db_password
            secretName: db-password
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: wordpress
  annotations:
    skep.defaults: docker
    skep.depends-on: demo_db:service_healthy
    skep.spec: '{"UpdateConfig":{"FailureAction":"rollback"}}'
spec:
  minReadySeconds: 30
  replicas: 1
  selector:
    matchLabels:
      skep.service: wordpress
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        skep.service: wordpress
    spec:
      containers:
        - name: wordpress
          image: wordpress:6-apache
          env:
            - name: WORDPRESS_DB_HOST
              value: db
            - name: WORDPRESS_DB_NAME
              value: wordpress
            - name: WORDPRESS_DB_PASSWORD_FILE
              value: /run/secrets/db_password
            - name: WORDPRESS_DB_USER
              value: wordpress
          volumeMounts:
            - name: content
              mountPath: /var/www/html
            - name: db-password-db-password
              mountPath: /run/secrets/db_password
              subPath: db_password
      volumes:
        - name: content
          persistentVolumeClaim:
            claimName: content
        - name: db-password-db-password
          secret:
            items:
              - key: db_password
                mode: 292
                path: db_password
            secretName: db-password
