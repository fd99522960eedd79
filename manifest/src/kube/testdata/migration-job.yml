# Changes a database's schema, and tries three times.
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  labels: {app: shop}
spec:
  completions: 3
  parallelism: 2
  backoffLimit: 3
  ttlSecondsAfterFinished: 600
  template:
    metadata: {labels: {job: migrate}}
    spec:
      restartPolicy: OnFailure
      containers:
      - name: migrate
        image: registry.example.org/shop/migrate
        command: ["/bin/sh", "-c", "migrate --to $$VERSION"]
        env: [{name: VERSION, value: "42"}]
