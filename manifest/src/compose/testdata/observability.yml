# Logs of every node to one place; a GPU for what learns from them.
services:
  agent:
    image: grafana/promtail:3.0.0
    command: -config.expand-env=true -config.file=/etc/promtail.yml
    environment: {NODE: "{{.Node.Hostname}}"}
    configs: [{source: promtail, target: /etc/promtail.yml}]
    volumes: ["/var/log:/var/log:ro"]
    deploy: {mode: global, rollback_config: {parallelism: 0, order: stop-first}}
  loki:
    image: grafana/loki:3.0.0
    networks: {default: , storage: {driver_opts: {com.example.speed: fast}}}
    deploy: {update_config: {parallelism: 1, max_failure_ratio: 0.2}}
  model:
    image: example/model
    deploy:
      mode: global-job
      resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]}}
networks: {default: {attachable: true}, storage: {external: true, name: shared-storage}}
configs: {promtail: {external: true}}
