apiVersion: v1
kind: Secret
metadata: {name: postgres}
stringData: {password: example}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: postgres-data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      securityContext: {fsGroup: 999}
      containers:
      - name: postgres
        image: postgres:16
        env:
        - {name: POSTGRES_PASSWORD_FILE, value: /run/secrets/postgres/password}
        - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
        ports: [{containerPort: 5432}]
        readinessProbe:
          exec: {command: [pg_isready, -U, postgres]}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
        - {name: secret, mountPath: /run/secrets/postgres}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: postgres-data}
      - name: secret
        secret: {secretName: postgres}
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports: [{port: 5432}]
