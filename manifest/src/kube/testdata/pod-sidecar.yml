# A pod that prepares its content, serves it, and ships its log.
apiVersion: v1
kind: Pod
metadata:
  name: site
  labels: {app: site}
spec:
  restartPolicy: Always
  hostAliases:
  - {ip: 192.0.2.7, hostnames: [legacy, legacy.example.org]}
  initContainers:
  - name: content
    image: busybox:1.36
    command: [sh, -c, "echo hello > /content/index.html"]
    volumeMounts: [{name: content, mountPath: /content}]
  - name: ship
    image: busybox:1.36
    restartPolicy: Always
    command: [sh, -c, "tail -F /log/access.log"]
    startupProbe:
      exec: {command: [test, -e, /log]}
    volumeMounts: [{name: log, mountPath: /log}]
  containers:
  - name: web
    image: nginx
    ports: [{name: http, containerPort: 80}]
    lifecycle:
      postStart: {exec: {command: [touch, /log/access.log]}}
      preStop: {sleep: {seconds: 5}}
    volumeMounts:
    - {name: content, mountPath: /usr/share/nginx/html, readOnly: true}
    - {name: log, mountPath: /log}
  - name: exporter
    image: nginx/nginx-prometheus-exporter:1.1
    args: ["--nginx.scrape-uri=http://localhost/status"]
    ports: [{name: metrics, containerPort: 9113}]
  volumes:
  - name: content
    emptyDir: {}
  - name: log
    emptyDir: {}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  type: NodePort
  selector: {app: site}
  ports:
  - {name: http, port: 80, nodePort: 30080}
  - {name: metrics, port: 9113, targetPort: metrics}
