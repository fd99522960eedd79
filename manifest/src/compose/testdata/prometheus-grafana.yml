# Metrics of every node, a place to keep them, and a page to look at them.
services:
  prometheus:
    image: prom/prometheus:v2.53.0
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.retention.time=15d"]
    user: "65534:65534"
    ports: ["9090:9090"]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml, mode: 0440, uid: "65534", gid: "65534"}
    volumes: ["metrics:/prometheus"]
    deploy:
      placement: {constraints: [node.role == manager]}
      resources: {limits: {memory: 2G}, reservations: {memory: 512M}}
  node-exporter:
    image: prom/node-exporter:v1.8.1
    command: --path.procfs=/host/proc --path.sysfs=/host/sys --collector.filesystem.mount-points-exclude='^/(sys|proc|dev)($$|/)'
    volumes:
      - /proc:/host/proc:ro
      - /sys:/host/sys:ro
      - {type: bind, source: /, target: /rootfs, read_only: true, bind: {propagation: rslave}}
    deploy: {mode: global}
  grafana:
    image: grafana/grafana-oss:11.1.0
    ports: ["3000:3000"]
    environment: {GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana, GF_USERS_ALLOW_SIGN_UP: "false"}
    secrets: [grafana]
    volumes: ["grafana:/var/lib/grafana"]
    depends_on: [prometheus]
configs:
  prometheus:
    content: |
      scrape_configs:
        - job_name: nodes
          dns_sd_configs: [{names: [tasks.node-exporter], type: A, port: 9100}]
  alerts: {file: ./alerts.yml}
secrets:
  grafana: {external: true, name: grafana-admin}
volumes: {metrics: , grafana: }
