# skep apply --stack demo -f FILE
---
apiVersion: v1
kind: Service
metadata:
  name: site
spec:
  type: NodePort
  ports:
    - name: http
      nodePort: 30080
      port: 80
    - name: metrics
      port: 9113
  selector:
    app: site
---
apiVersion: v1
kind: Pod
metadata:
  name: site
  labels:
    app: site
spec:
  containers:
    - name: web
      image: nginx
      lifecycle:
        postStart:
          exec:
            command:
              - touch
              - /log/access.log
        preStop:
          sleep:
            seconds: 5
      volumeMounts:
        - name: content
          mountPath: /usr/share/nginx/html
          readOnly: true
        - name: log
          mountPath: /log
    - name: exporter
      image: nginx/nginx-prometheus-exporter:1.1
      args:
        - "--nginx.scrape-uri=http://localhost/status"
  hostAliases:
    - hostnames:
        - legacy
        - legacy.example.org
      ip: "192.0.2.7"
  initContainers:
    - name: content
      image: busybox:1.36
      command:
        - sh
        - "-c"
        - "echo hello > /content/index.html"
      volumeMounts:
        - name: content
          mountPath: /content
    - name: ship
      image: busybox:1.36
      command:
        - sh
        - "-c"
        - "tail -F /log/access.log"
      restartPolicy: Always
      startupProbe:
        exec:
          command:
            - test
            - "-e"
            - /log
      volumeMounts:
        - name: log
          mountPath: /log
  volumes:
    - name: content
      emptyDir: {}
    - name: log
      emptyDir: {}
